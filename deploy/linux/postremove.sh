#!/bin/sh
set -e

if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
fi

# dpkg passes "purge"; rpm passes 0 when the last version is removed.
case "$1" in
purge | 0)
  rm -f /etc/kvorum-defaults.env
  if [ -d /var/lib/kvorum ]; then
    echo "The data in /var/lib/kvorum and the user kvorum were kept."
  fi
  ;;
esac
