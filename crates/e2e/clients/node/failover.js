// Holds a lock and a watch over TLS as a user; see tests/client_tls/libraries.rs.
// The library renews tokens for unary calls and resumes the watch by itself.
'use strict';

const { readFileSync } = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');
const { Etcd3 } = require('etcd3');

const LOCK = '/locks/node';

const OPTIONS = {
  // gRPC would send an IP address as the server name of TLS, which Node refuses to do.
  hosts: process.argv.slice(2).map((host) => host.replace('127.0.0.1', 'localhost')),
  credentials: {
    rootCertificate: readFileSync('ca.pem'),
    certChain: readFileSync('client.pem'),
    privateKey: readFileSync('client.key'),
  },
  auth: { username: 'app', password: 'secret' },
};
const client = new Etcd3(OPTIONS);

// A call may go to the member that is down.
async function retry(call) {
  for (;;) {
    try {
      return await call();
    } catch (error) {
      console.error(error.message);
      await sleep(100);
    }
  }
}

function watch(lock, start) {
  let next = start;
  const watcher = new Etcd3(OPTIONS).watch().key('/events').startRevision(start).watcher();
  watcher.on('put', (event) => {
    next = Number(event.mod_revision) + 1;
    retry(async () => {
      const { kvs } = await client.get(LOCK).exec();
      const { ID, TTL } = await lock.lease.keepaliveOnce();
      console.log(`${event.value}: ttl ${TTL}, lock held ${kvs[0]?.lease === ID}`);
    });
  });
  // The library does not renew the token for a watch, so that takes a new client.
  watcher.once('error', (error) => {
    console.error('watch failed:', error.message);
    watch(lock, next);
  });
}

client
  .lock(LOCK)
  .ttl(600)
  .acquire()
  .then((lock) => {
    watch(lock, 1);
    console.log('ready');
  });
