//! The work that a personal server still has after its user has joined a team, whose server is
//! then the one that commands choose.

use std::sync::Once;

use anyhow::ensure;
use k8s_openapi::api::batch::v1::CronJob;
use kube::{ResourceExt, api::ListParams};
use piecework_client::Api;
use piecework_explain::text::quote;

use super::{
    print_note,
    selection::{Selection, select_directory},
};
use crate::{data_dir, personal};

/// The schedules of the personal server, if another server was chosen in its place.
#[derive(Clone, Default)]
pub struct LeftBehind {
    schedules: Vec<String>,
    /// The option that chooses the personal server.
    option: String,
}

impl LeftBehind {
    /// Looks at the personal server, and says once if it has work. Like any other use of that server,
    /// this restarts it after a reboot.
    pub async fn report() -> Self {
        static REPORTED: Once = Once::new();
        let Ok(Some(found)) = Self::find().await else { return Self::default() };
        let Self { schedules, option } = &found;
        let work = match schedules.is_empty() {
            true => "unfinished work".to_owned(),
            false => format!("cronjob/{}", schedules.join(", cronjob/")),
        };
        REPORTED.call_once(|| {
            print_note(&format!(
                "note: this uses the team server; your personal server still has {work}, which \
                 commands reach with {option}"
            ));
        });
        found
    }

    async fn find() -> anyhow::Result<Option<Self>> {
        let path = personal::locate(data_dir::default_path()?);
        if !personal::exists(&path)? {
            return Ok(None);
        }
        let option = format!("--data-dir {}", quote(&path.to_string_lossy()));
        match select_directory(path, true).await? {
            Selection::Server(connection) => {
                let api = Api::<CronJob>::all(connection.client.clone());
                let all = api.list(&ListParams::default()).await?.items;
                let schedules = Vec::from_iter(all.iter().map(ResourceExt::name_any));
                let has_work = !personal::idle::is_idle(&connection.client).await;
                Ok(has_work.then_some(Self { schedules, option }))
            }
            stopped => {
                Ok(stopped.may_have_work().then_some(Self { schedules: Vec::new(), option }))
            }
        }
    }

    /// Checks that a new schedule would not run beside one of the same name.
    ///
    /// # Errors
    ///
    /// Fails if the personal server has one.
    pub fn ensure_unused(&self, name: &str) -> anyhow::Result<()> {
        ensure!(
            self.schedules.iter().all(|schedule| schedule != name),
            "your personal server already runs cronjob/{name}; to move it here, first run \
             `piecework delete cronjob/{name} {}`",
            self.option
        );
        Ok(())
    }
}
