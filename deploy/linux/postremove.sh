#!/bin/sh
set -e

if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
fi

# dpkg passes "purge"; rpm passes 0 when the last version is removed.
case "$1" in
purge | 0)
  # The settings are gone, so the next installation must not start the service.
  rm -f /etc/kvorum-defaults.env /var/lib/kvorum.was-enabled /var/lib/kvorum.was-running
  # `etcdutl deploy` has written this one. Its list of volumes stays with the data.
  rm -f /etc/systemd/system/kvorum.service.d/deploy.conf
  rmdir /etc/systemd/system/kvorum.service.d 2>/dev/null || true
  if [ -d /var/lib/kvorum ]; then
    echo "The data in /var/lib/kvorum and the user kvorum were kept."
  fi
  if [ -d /etc/kvorum ]; then
    echo "The files in /etc/kvorum were kept. Delete them if this host has left its cluster."
    grep -Rl 'PRIVATE KEY-----' /etc/kvorum | sort | sed 's/^/  private key: /'
    grep -RlE 'AWS_SECRET_ACCESS_KEY=|AGE-SECRET-KEY-' /etc/kvorum | sort | sed "s/^/  backup's secret: /"
  fi
  ;;
esac
