#!/bin/sh
set -e

# On removal, as opposed to an upgrade, dpkg passes "remove" and rpm passes 0.
case "$1" in
remove | 0)
  if [ -d /run/systemd/system ]; then
    systemctl stop kvorum.service
  fi
  if command -v systemctl >/dev/null; then
    systemctl --no-reload disable kvorum.service || true
  fi
  ;;
esac
