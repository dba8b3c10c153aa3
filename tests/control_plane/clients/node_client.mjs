// Tests the official JavaScript client against a running server.
// Usage: node_client.mjs KUBECONFIG NAMESPACE
//
// Prints `ok NAME` for each passing case. Prints `restart` to request a server restart on the same
// port, then waits for a line on stdin.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import { PassThrough } from 'node:stream';
import * as k8s from '@kubernetes/client-node';

const [kubeconfig, namespace] = process.argv.slice(2);
const config = new k8s.KubeConfig();
config.loadFromFile(kubeconfig);
const core = config.makeApiClient(k8s.CoreV1Api);
const batch = config.makeApiClient(k8s.BatchV1Api);
const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();

function job(name, script) {
  const container = { name: 'main', image: 'busybox', command: ['sh', '-c', script] };
  const pod = { restartPolicy: 'Never', terminationGracePeriodSeconds: 1, containers: [container] };
  const spec = { template: { spec: pod } };
  return { apiVersion: 'batch/v1', kind: 'Job', metadata: { name }, spec };
}

// Resolves to the first object from an informer that satisfies `predicate`.
function watchUntil(path, list, predicate) {
  return new Promise((resolve, reject) => {
    const informer = k8s.makeInformer(config, path, list);
    const onEvent = (object) => {
      if (predicate(object)) {
        informer.stop().then(() => resolve(object), reject);
      }
    };
    for (const event of ['add', 'update']) informer.on(event, onEvent);
    informer.on('error', () => informer.start());
    informer.start().catch(reject);
  });
}

async function expectError(code, reason, promise) {
  const error = await promise.then(() => assert.fail(`${reason} was expected`), (error) => error);
  const body = typeof error.body === 'string' ? JSON.parse(error.body) : error.body;
  assert.deepEqual([error.code, body?.code, body?.reason], [code, code, reason], String(error));
}

async function objects() {
  const suspended = job('node', 'true');
  suspended.spec.suspend = true;
  const created = await batch.createNamespacedJob({ namespace, body: suspended });
  assert.equal(created.spec.completions, 1);
  assert.ok(created.metadata.creationTimestamp instanceof Date);
  const duplicate = batch.createNamespacedJob({ namespace, body: job('node', 'true') });
  await expectError(409, 'AlreadyExists', duplicate);
  await expectError(404, 'NotFound', batch.readNamespacedJob({ namespace, name: 'nothing' }));
  const operations = [{ op: 'replace', path: '/spec/parallelism', value: 2 }];
  const patched = await batch.patchNamespacedJob({ namespace, name: 'node', body: operations });
  assert.equal(patched.spec.parallelism, 2);
  const typeMeta = { apiVersion: 'batch/v1', kind: 'Job' };
  const body = { ...typeMeta, metadata: { name: 'node' }, spec: { parallelism: 3 } };
  const applied = await batch.patchNamespacedJob(
    { namespace, name: 'node', fieldManager: 'node', force: true, body },
    k8s.setHeaderOptions('Content-Type', k8s.PatchStrategy.ServerSideApply),
  );
  assert.equal(applied.spec.parallelism, 3);
  const { managedFields } = applied.metadata;
  assert.ok(managedFields.some((entry) => entry.manager === 'node' && entry.operation === 'Apply'));
  const generic = k8s.KubernetesObjectApi.makeApiClient(config);
  const read = await generic.read({ ...typeMeta, metadata: { name: 'node', namespace } });
  assert.equal(read.spec.parallelism, 3);
  await generic.delete(read, undefined, undefined, undefined, undefined, 'Background');
}

async function streams() {
  const body = job('streams', 'echo started; exec nc -ll -p 8080 -e cat');
  await batch.createNamespacedJob({ namespace, body });
  const list = () => core.listNamespacedPod({ namespace });
  const pods = `/api/v1/namespaces/${namespace}/pods`;
  const isRunning = (pod) =>
    pod.metadata.labels?.['job-name'] === 'streams' && pod.status.phase === 'Running';
  const pod = await watchUntil(pods, list, isRunning);
  const name = pod.metadata.name;
  const log = new PassThrough();
  await new k8s.Log(config).log(namespace, name, 'main', log, { follow: true });
  assert.equal(String((await once(log, 'data'))[0]), 'started\n');
  const [output, errors] = [new PassThrough(), new PassThrough()];
  const input = new PassThrough();
  const command = ['sh', '-c', 'read line; echo got $line; echo bad >&2; exit 3'];
  const executor = new k8s.Exec(config);
  const status = new Promise((resolve) =>
    executor.exec(namespace, name, 'main', command, output, errors, input, false, resolve),
  );
  input.write('hello\n');
  const result = await status;
  assert.equal(result.status, 'Failure');
  assert.equal(result.details.causes[0].message, '3');
  assert.deepEqual([String(output.read()), String(errors.read())], ['got hello\n', 'bad\n']);
  await batch.deleteNamespacedJob({ namespace, name: 'streams', propagationPolicy: 'Background' });
  // A followed log ends with its container.
  await once(log.resume(), 'end');
}

async function informer() {
  const path = `/api/v1/namespaces/${namespace}/configmaps`;
  const seen = [];
  let wake = () => {};
  const list = () => core.listNamespacedConfigMap({ namespace });
  const informer = k8s.makeInformer(config, path, list);
  for (const event of ['add', 'update', 'delete']) {
    informer.on(event, (object) => {
      seen.push(`${event} ${object.metadata.name}`);
      wake();
    });
  }
  // Restart the informer after an error, as the client's documentation recommends.
  const restart = () => informer.start().catch(() => setTimeout(restart, 100));
  informer.on('error', restart);
  const waitForEvent = async (expected) => {
    while (!seen.includes(expected)) await new Promise((resolve) => (wake = resolve));
  };
  await informer.start();
  await core.createNamespacedConfigMap({ namespace, body: { metadata: { name: 'before' } } });
  await waitForEvent('add before');
  console.log('restart');
  await lines.next();
  await core.createNamespacedConfigMap({ namespace, body: { metadata: { name: 'after' } } });
  await waitForEvent('add after');
  await core.deleteNamespacedConfigMap({ namespace, name: 'before' });
  await waitForEvent('delete before');
  await informer.stop();
}

for (const check of [objects, streams, informer]) {
  await check();
  console.log('ok', check.name);
}
process.exit(0);
