#!/bin/sh
# Starts the service only if a removal has stopped it. A start before configuration would create
# a single-member cluster, and unattended upgrades could restart a quorum at once.
set -e

# dpkg passes an action and the previous version, rpm the number of installed versions.
case "$1:${2:-}" in
configure:) upgrade=false settings=/etc/default/kvorum ;;
1:) upgrade=false settings=/etc/sysconfig/kvorum ;;
configure:* | abort-remove:* | [2-9]:) upgrade=true ;;
*) exit 0 ;;
esac

systemd-sysusers kvorum.conf
if command -v systemd-tmpfiles >/dev/null; then
  systemd-tmpfiles --create kvorum.conf
fi
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
fi

if [ -e /var/lib/kvorum.was-enabled ] && systemctl enable kvorum.service; then
  echo "Kvorum is enabled, as it was before its removal."
fi
rm -f /var/lib/kvorum.was-enabled
# A member may wait for its quorum, and the installation must not.
if rm /var/lib/kvorum.was-running 2>/dev/null && [ -d /run/systemd/system ] && systemctl start --no-block kvorum.service; then
  echo "Kvorum is starting, because it ran before its removal."
  exit 0
fi
if "$upgrade"; then
  echo "Kvorum was not restarted. If it is running, run 'systemctl restart kvorum' on one member at a time."
  exit 0
fi
echo "Kvorum is installed but not running. Edit $settings, then run 'systemctl enable --now kvorum'."
# Existing data may have a history that someone counts on.
if [ ! -d /var/lib/etcd ] && [ -z "$(ls -A /var/lib/kvorum 2>/dev/null)" ]; then
  echo ETCD_KVORUM_COMPACT_WHEN_FULL=5m >/etc/kvorum-defaults.env
  echo "When the store is nearly full, it discards past revisions older than 5 minutes; see /etc/kvorum-defaults.env."
fi
if [ -d /var/lib/etcd ]; then
  echo "Found /var/lib/etcd. To take over that data, first copy your ETCD_* settings except ETCD_DATA_DIR, and run:"
  echo "  cp -aT /var/lib/etcd/default /var/lib/kvorum/default && chown -R kvorum: /var/lib/kvorum"
  echo "The source is etcd's data directory, which contains 'member'. Purging etcd-server deletes /var/lib/etcd."
fi
