# Describes both the .deb and the .rpm. `cargo xtask dist` sets the variables
# and appends `contents` from xtask/src/dist/files.rs.
name: kvorum
version: ${VERSION}
release: ${REVISION}
arch: ${ARCH}
maintainer: ${MAINTAINER}
license: Apache-2.0
section: database
priority: optional
description: |-
  etcd-compatible distributed key-value store
  Kvorum is a drop-in replacement for etcd. This package contains the server
  (etcd), the client (etcdctl) and the snapshot tool (etcdutl).
scripts:
  postinstall: deploy/linux/postinstall.sh
  preremove: deploy/linux/preremove.sh
  postremove: deploy/linux/postremove.sh
deb:
  compression: ${COMPRESSION}
rpm:
  compression: ${COMPRESSION}
  buildhost: localhost
overrides:
  deb:
    conflicts: [etcd-server, etcd-client]
    depends:
      - systemd | systemd-standalone-sysusers | systemd-sysusers
      - ${LIBC}
      - ${LIBGCC}
  rpm:
    conflicts: [etcd]
    depends:
      - /bin/sh
      - /usr/bin/systemd-sysusers
      - ${LIBC}
      - ${LIBGCC}
