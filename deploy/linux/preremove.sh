#!/bin/sh
set -e

# On removal, as opposed to an upgrade, dpkg passes "remove" and rpm passes 0.
case "$1" in
remove | 0)
  # The files in /var/lib let the next installation restore the service.
  if [ -d /run/systemd/system ]; then
    case $(systemctl is-active kvorum.service) in
    active | activating) touch /var/lib/kvorum.was-running ;;
    esac
    systemctl stop kvorum.service
  fi
  if command -v systemctl >/dev/null; then
    if [ "$(systemctl is-enabled kvorum.service)" = enabled ]; then
      touch /var/lib/kvorum.was-enabled
    fi
    systemctl --no-reload disable kvorum.service || true
  fi
  ;;
esac
