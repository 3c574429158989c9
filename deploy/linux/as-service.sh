# shellcheck shell=sh
# Compiled into `etcd --kvorum-check` and `etcdutl deploy`.

# Usage: systemctl cat kvorum | as_service FLAG [LINE...]
# Runs the unit's command once with FLAG, in a copy of the unit that also has the LINEs. So systemd itself applies the
# user, the settings, the sandbox and all drop-ins. Prints the command's output, and fails if it does. Its progress
# goes to stderr while it runs.
as_service() (
  output=$(mktemp /run/kvorum-check-XXXXXXXX) || exit
  unit=${output##*/}.service
  trap 'systemctl stop "$unit" 2>/dev/null || true; rm -f "$output" "/run/systemd/system/$unit"' EXIT
  trap 'exit 1' HUP INT TERM
  {
    printf '%s\n' '[Unit]' 'Description=Check of kvorum.service' CollectMode=inactive-or-failed
    # Dependencies and further commands could start or stop something.
    awk '/^\[/ { keep = /^\[Service\]/ } keep' | sed "s/^ *ExecStart *= *[^ ]\{1,\}/& $1/"
    shift
    printf '%s\n' '' Type=oneshot Restart=no WatchdogSec=0 PIDFile= RuntimeDirectoryPreserve=yes \
      ExecCondition= ExecStartPre= ExecStartPost= ExecStop= ExecStopPost= \
      "StandardOutput=file:$output" StandardError=inherit "$@"
  } >"/run/systemd/system/$unit"
  code=0
  progress='^{"level":"info".*"msg":"\([^"]*\)","done":"\([^"]*\)"}$'
  refusal=$(
    systemctl start "$unit" 2>&1 &
    tail --follow --lines=+1 --sleep-interval=0.05 --pid=$! "$output" | sed -un "s/$progress/\1: \2/p" >&2
    wait $!
  ) || code=1
  sed "/$progress/d" "$output"
  # The command has not run, or was killed.
  grep -qv "$progress" "$output" || { echo "$refusal" && journalctl --quiet --no-pager --output=cat --unit="$unit"; }
  exit "$code"
)
