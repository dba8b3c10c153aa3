//! Checks that the API is linearizable under failures. Clients of all servers read and write shared
//! ConfigMaps, each used as a register.

use std::{collections::BTreeMap, time::Duration};

use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client, api::PostParams};
use piecework_sim::{
    linearizability::{Access, Operation, check},
    random::Random,
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, timeout},
};

const REGISTERS: u64 = 2;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// The running client tasks. Each returns its operations, tagged with the register number.
pub struct RegisterClients(JoinSet<Vec<(u64, Operation)>>);

fn build_register(seed: u64, number: u64, value: u64) -> (String, ConfigMap) {
    let name = format!("register-{seed}-{number}");
    let mut object = ConfigMap {
        data: Some(BTreeMap::from([("value".into(), value.to_string())])),
        ..ConfigMap::default()
    };
    object.metadata.name = Some(name.clone());
    (name, object)
}

/// Creates the registers and starts the clients. Each performs one operation per heartbeat until
/// the channel closes.
pub async fn start_clients(
    seed: u64,
    clients: &[Client],
    heartbeats: &watch::Receiver<u64>,
) -> RegisterClients {
    let objects: Api<ConfigMap> = Api::default_namespaced(clients[0].clone());
    for number in 0..REGISTERS {
        objects.create(&PostParams::default(), &build_register(seed, number, 0).1).await.unwrap();
    }
    let start = Instant::now();
    let mut workers = JoinSet::new();
    for (number, client) in clients.iter().enumerate() {
        let worker = RegisterWorker {
            seed,
            start,
            objects: Api::default_namespaced(client.clone()),
            random: Random::new(seed, "client", number as u64),
        };
        // Two workers per server, so that requests also race within one server.
        for slot in 0..2 {
            workers.spawn(worker.clone().work(number as u64 * 2 + slot, heartbeats.clone()));
        }
    }
    RegisterClients(workers)
}

impl RegisterClients {
    /// Checks the histories. Call this after closing the heartbeat channel.
    ///
    /// # Errors
    ///
    /// Fails if a register's history is not linearizable or has too few completed operations.
    pub async fn finish(self) -> Result<(), String> {
        let operations: Vec<(u64, Operation)> =
            self.0.join_all().await.into_iter().flatten().collect();
        for number in 0..REGISTERS {
            let history: Vec<Operation> = operations
                .iter()
                .filter(|(register, _)| *register == number)
                .map(|(_, operation)| *operation)
                .collect();
            check(&history)
                .map_err(|reason| format!("register {number} is not linearizable: {reason}"))?;
            let completed =
                history.iter().filter(|operation| operation.completed_at.is_some()).count();
            if completed < 20 {
                return Err(format!("only {completed} operations on register {number} completed"));
            }
        }
        Ok(())
    }
}

#[derive(Clone)]
struct RegisterWorker {
    seed: u64,
    start: Instant,
    objects: Api<ConfigMap>,
    random: Random,
}

impl RegisterWorker {
    async fn work(
        mut self,
        worker: u64,
        mut heartbeats: watch::Receiver<u64>,
    ) -> Vec<(u64, Operation)> {
        let mut history = Vec::new();
        let mut random = Random::new(self.random.next(), "worker", worker);
        for iteration in 1.. {
            if heartbeats.changed().await.is_err() {
                break;
            }
            let number = random.between(0, REGISTERS - 1);
            // Unique across workers and iterations.
            let value = iteration * 100 + worker;
            let access = random.chance(400).then_some(Access::Write(value));
            let sent_at = self.start.elapsed();
            let (name, object) = build_register(self.seed, number, value);
            let access = match access {
                // A failed write may still have been applied.
                Some(write) => match timeout(
                    REQUEST_TIMEOUT,
                    self.objects.replace(&name, &PostParams::default(), &object),
                )
                .await
                {
                    Ok(Ok(_)) => Some((write, Some(self.start.elapsed()))),
                    _ => Some((write, None)),
                },
                None => match timeout(REQUEST_TIMEOUT, self.objects.get(&name)).await {
                    Ok(Ok(config_map)) => Some((
                        Access::Read(config_map.data.unwrap()["value"].parse().unwrap()),
                        Some(self.start.elapsed()),
                    )),
                    _ => None,
                },
            };
            history.extend(access.map(|(access, completed_at)| {
                (number, Operation { access, sent_at, completed_at })
            }));
        }
        history
    }
}
