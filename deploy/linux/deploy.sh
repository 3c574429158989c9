# shellcheck shell=bash
# The part of `etcdutl deploy` that runs on each host, as root, after as-service.sh. It is compiled into that tool, whose
# module `run::deploy` sets `release` and sends the names of the steps below. A step may set `answer`. One that fails ends the session.
#
# New files wait in $stage until `apply`. Whatever lies in the service's own folders is handled as its user, so that a
# link there cannot lead root elsewhere.
set -euo pipefail
exec 2>&1
umask 027
export LC_ALL=C PATH=$PATH:/usr/local/bin:/usr/sbin:/sbin
cd /

stage=/run/kvorum-deploy
once=/var/lib/kvorum/once
superseded=/var/lib/kvorum/superseded
mounts=/etc/kvorum-mounts
drop_in=/etc/systemd/system/kvorum.service.d/deploy.conf
settings=/etc/default/kvorum
[ ! -e /etc/sysconfig/kvorum ] || settings=/etc/sysconfig/kvorum
has_once=false is_paused=false is_replaced=false was_healthy=false outcome=unchanged

fail() { printf '%s\n' "$@" && exit 1; }
property() { systemctl show --value --property="$1" kvorum.service; }
as_member() { setpriv --reuid="$user" --regid="$group" --init-groups "$@"; }
is_running() { [ "$(property MainPID)" != 0 ]; }
# Both in one call, because the member may exit in between. It clears its status when its start is over.
is_ready() { [ "$(property ActiveState,StatusText | tr -d '\n')" = active ]; }
has_data() { compgen -G "${1:-/nonexistent}/member/*" >/dev/null; }
text_of() { [ ! -e "$1" ] || cat "$1"; }

# Usage: value old|new VARIABLE
value() { sed -n "s/^$2=//p" "$stage/$1.variables"; }

# The names that a unit file assigns.
assigned_names() { text_of "$1" | sed -En 's/^[[:blank:]]*([A-Za-z_0-9]+)[[:blank:]]*=.*/\1/p' | sort -u; }

# Usage: show_settings current|deployed
# Answers with the service's environment file, or with its copy from the last deploy.
show_settings() {
  # shellcheck source=/dev/null
  directory=$(. "$stage/files/etcdctl.env" && dirname "$ETCDCTL_CERT")
  local file=$settings
  [ "$1" = current ] || file=$directory/kvorum.env
  answer=$(text_of "$file" | base64 --wrap=0)
}

# Usage: note_settings CHANGED_VARIABLES EDITED_VARIABLES CLIENT_URLS
note_settings() { changes=$1 edits=$2 client_urls=$3; }

# Runs etcdctl with the new certificates.
client() (
  # shellcheck source=/dev/null
  . "$stage/files/etcdctl.env"
  ETCDCTL_CACERT=$stage/files/ca.pem ETCDCTL_CERT=$stage/files/client.pem ETCDCTL_KEY=$stage/files/client.key etcdctl "$@"
)

# Whether one of these endpoints finishes a linearizable read, which takes a quorum.
has_quorum() {
  local url
  [ -n "$(for url in ${1//,/ }; do client --endpoints "$url" member list --consistency l 2>/dev/null & done)" ]
}

serves() { is_ready && has_quorum "$client_urls"; }

clean_up() {
  rm -rf "$stage"
  as_member rm -rf "$once.new" || true
  # systemd has created it as the mount point of the check.
  as_member rmdir "$once" 2>/dev/null || true
  ! "$is_paused" || systemctl start --no-block kvorum.service
}

# Usage: begin NAME TASK SECONDS VARIABLES_OF_SET
begin() {
  name=$1 task=$2 patience=$3 set_names=$4
  exec 9>"$stage.lock"
  flock --wait 10 9 || fail "another deploy is running here, or two members have this host"
  [ "$(property NeedDaemonReload)" = no ] || systemctl daemon-reload
  [ "$(property LoadState)" = loaded ] || fail "kvorum.service is $(property LoadState); install the package, or unmask the service"
  [[ $task = update || $task = restart || $(property Environment) = *KVORUM_SERVICE=* ]] ||
    fail "kvorum.service is too old for --$task; install the package of this release"
  # Otherwise an upgrade would look finished although this host has been forgotten.
  installed=$(etcd --version 2>/dev/null | sed -n 's/^Kvorum Version: //p') || true
  [[ -z $installed || $installed = "${release:?}" ]] || echo "warning: this host has Kvorum $installed installed, and your machine has $release"
  user=$(property User) && user=${user:-root} && group=$(id -g "$user")
  trap clean_up EXIT
  clean_up
  install -d -m 700 "$stage" "$stage/files"
}

# Usage: is_on_volume_of PATH OTHER...
is_on_volume_of() { [[ " $(stat -Lc %d "${@:2}" | xargs) " = *" $(stat -Lc %d "$1") "* ]]; }

# Usage: require_space FOLDER STORE_BYTES
# A member whose disk runs short compacts its history, and then refuses writes. A restore that is only shown must cause
# neither, so it leaves twice the member's minimum free (`member::disk_space`).
require_space() {
  local free size missing
  is_running && is_on_volume_of "$1" "${data:-/}" ${wal:+"$wal"} || return 0
  read -r free size < <(df --block-size=1 --output=avail,size "$1" | tail -n 1)
  missing=$((2 * $2 + (size < 384 << 20 ? size / 2 : 192 << 20) - free))
  ((missing <= 0)) || fail "has too little disk space in $1 to prepare the restore beside the running member." \
    "Free another $((missing / 1000000 + 1)) MB. If that member need not serve meanwhile, you can stop it instead."
}

# Usage: receive PATH BYTES TIME
receive() {
  local path=$stage/$1 writer=()
  # A snapshot may not fit into /run.
  [[ $1 != once/* ]] || path=$once.new/${1#*/} writer=(as_member) has_once=true
  [ "$1" != once/snapshot.db ] || require_space "${once%/*}" "$2"
  head -c "$2" <&3 | "${writer[@]}" tee "$path" >/dev/null
  [ "$(stat -c %s "$path")" = "$2" ] || fail "the copy of ${1#*/} is incomplete"
  "${writer[@]}" touch -d "$3" "$path"
}

# The unit as it will be.
new_unit() {
  local file
  # shellcheck disable=SC2046
  for file in "$(property FragmentPath)" $(printf '%s\n' $(property DropInPaths) "$drop_in" | awk -F / '{ print $NF, $0 }' | sort -u | cut -d ' ' -f 2); do
    [ "$file" != "$drop_in" ] || file=$stage/drop-in
    text_of "$file" | sed "s|^EnvironmentFile=-$settings\$|EnvironmentFile=$stage/files/kvorum.env|"
    echo
  done
}

# Usage: in_new_unit FLAG [LINE...]
in_new_unit() { new_unit | as_service "$@" "BindReadOnlyPaths=$stage/view:${directory//%/%%}"; }

# Saves the variables that systemd gives the unit on stdin, wherever they come from.
save_variables() {
  as_service '' ExecStart= ExecStart=/usr/bin/env >"$stage/$1.variables" || fail "$(cat "$stage/$1.variables")"
}

# Prints the mount point above a path that has no volume now, if there is one.
missing_volume() {
  local point
  while read -r point; do
    [[ $point != /?* || $1/ != "${point%/}"/* ]] || timeout -s KILL 10 mountpoint -q "$point" || { echo "$point" && return; }
  done < <(
    { text_of /etc/fstab && text_of "$mounts"; } | awk '$1 !~ /^#/ { gsub(/\\040/, " ", $2); print $2 }'
    grep -hsoP '^Where=\K.*' /etc/systemd/system/*.mount
  )
}

# Lets the member write to a folder, and notes its volume. One that has someone else's files is left to the check.
provide() {
  local folder=$1 point
  [[ $folder = /?* && $folder != /dev* ]] || return 0
  point=$(missing_volume "$folder")
  [ -z "$point" ] || fail "$point is not mounted. If that volume is gone for good, take it out of /etc/fstab and $mounts."
  if ! as_member mkdir -p -m 700 "$folder" 2>/dev/null || ! as_member test -w "$folder"; then
    (umask 022 && mkdir -p "$folder") || exit
    [ -n "$(find "$folder/" -mindepth 1 -maxdepth 1 ! -name lost+found -print -quit)" ] ||
      { chown -h "$user:$group" "$folder" && as_member chmod 700 "$folder"; } || exit
  fi
  point=$(findmnt --noheadings --output TARGET --target "$folder" | tail -n 1)
  [ "$point" = / ] || echo "volume ${point// /\\040}" >>"$stage/mounts"
  # Only where the sandbox needs it: with this line, a share that hangs would block the start.
  case $(realpath "$folder") in
  /usr/* | /etc/* | /boot/* | /efi/*) printf '[Service]\nReadWritePaths="-%s"\n' "$(sed 's/["\]/\\&/g; s/%/%%/g' <<<"$folder")" >>"$stage/drop-in" ;;
  esac
}

provide_folders() {
  local backup file files folder
  backup=$(value new ETCD_KVORUM_BACKUP_URL) && backup=${backup#file://}
  for folder in "$data" "$wal" "$backup"; do
    [[ $folder/ != /tmp/* && $folder/ != /var/tmp/* ]] || fail "$folder is in a folder for temporary files, which the system cleans; choose another"
  done
  IFS=, read -ra files <<<"$(value new ETCD_LOG_OUTPUTS)"
  for folder in "${once%/*}" "$data" "$wal"; do provide "$folder"; done
  for file in "${files[@]}" "$(value new ETCD_KVORUM_AUDIT_LOG)"; do provide "${file%/*}"; done
  (provide "$backup") || { may_lack_backup && text_of "$mounts" >>"$stage/mounts"; }
  [[ $backup != /?* || $changes != *_BACKUP_URL* ]] || warn_of_local_backup "$backup"
}

# A mistyped path to a share is just a new folder, and the backup there looks healthy.
warn_of_local_backup() {
  ! is_on_volume_of "$1" / "${data:-/}" ||
    echo "warning: $1 is on this host's own disk, so the backup would be lost with the host. Is the path right, and the share mounted?"
}

# A backup that is down must hold up nothing but a change of the backup itself.
may_lack_backup() { [ ! -e "$directory/kvorum.env" ] && [ "$task" != update ] || [[ $changes != *_BACKUP_* && $changes != *AWS_* ]]; }

# Refuses what would lose a setting or the way to the data.
guard_host() {
  local variable old_data
  old_data=$(value old ETCD_DATA_DIR)
  [[ ! -e $superseded || $task != update && $task != restart ]] ||
    fail "was stopped for a recovery, and its data could bring the old cluster back. Run \`etcdutl deploy --replace $name\`." \
      "Only if no member has recovered, use --cancel instead."
  [ -z "$edits" ] || fail "$settings has been edited on this host: $edits" "To keep a setting, add it with --set NAME=VALUE. To drop it, delete its line there."
  [ -z "$(value new ETCD_CONFIG_FILE)" ] || fail "the service has ETCD_CONFIG_FILE, which turns off all other settings"
  # A host that was installed anew may have its old data. The check tells that from the data of a single member.
  [[ -n $(value old ETCD_NAME) ]] && has_data "$old_data" || return 0
  for variable in ETCD_NAME ETCD_INITIAL_CLUSTER_TOKEN; do
    [ "$(value old "$variable")" = "$(value new "$variable")" ] || ! has_data "$data" ||
      fail "$data has the data of a member with another $variable." "Check --dir. If you do not need that member, stop it and move its data away."
  done
  # A copy of a running member's data lacks votes and writes that it has acknowledged since.
  [[ $old_data -ef $data || $task = replace ]] || fail "the data is still in $old_data. Stop the member, and move its data to $data first."
}

# An old copy of the directory must not quietly turn off a backup or a quota. In an emergency, it may be all there is.
guard_settings() {
  local variable lost='' flags=''
  for variable in $changes; do
    [[ " $set_names " != *" $variable "* && ! $variable =~ ^ETCD_KVORUM_(RESTORE|RECOVER|SERVE_AS_LEARNER) ]] || continue
    grep -q "^$variable=" "$stage/files/kvorum.env" || lost+=" $variable," flags+=" --set $variable="
  done
  [ -n "$lost" ] || return 0
  [[ $task != update && $task != restart ]] ||
    fail "has$lost which the directory lacks. Is that an old copy, or has a removal not finished?" "To go on without, add$flags"
  echo "warning: loses$lost which the directory lacks"
}

# systemd skips a line such as MemoryMax=4GB, and runs the member without a limit.
guard_drop_in() {
  local ignored
  [ -e "$stage/drop-in" ] || return 0
  cp "$stage/drop-in" "$stage/lines.service"
  ignored=$(systemd-analyze verify --man=no "$stage/lines.service" 2>&1 | sed -n "/ignoring/Is|^$stage/lines.service:[0-9]*: ||p") || true
  [ -n "$ignored" ] || return 0
  [[ $task != update && $task != restart ]] || fail "systemd rejects a line of service.conf: $ignored" "Write sizes as in 4G or 512M, and comments on lines of their own."
  echo "warning: systemd rejects a line of service.conf: $ignored"
}

# systemd reads drop-ins in the order of their names, so one from `systemctl edit` comes after ours.
warn_of_later_drop_ins() {
  local file keys
  for file in $(property DropInPaths); do
    [[ ${file##*/} > "${drop_in##*/}" ]] || continue
    keys=$(comm -12 <(assigned_names "$stage/drop-in") <(assigned_names "$file") | xargs)
    [ -z "$keys" ] || echo "warning: $file also sets $keys, and takes precedence over service.conf"
  done
}

# Works out the changes, and creates missing folders.
prepare() {
  [ ! -e "$stage/files/service.conf" ] || { echo '[Service]' && cat "$stage/files/service.conf" && echo; } >"$stage/drop-in"
  # The old unit may be too broken to run, and this is how to mend it.
  systemctl cat kvorum.service | grep -E '^(\[|Environment)' | save_variables old
  new_unit | save_variables new
  data=$(value new ETCD_DATA_DIR) wal=$(value new ETCD_WAL_DIR)
  guard_host
  guard_settings
  guard_drop_in
  warn_of_later_drop_ins
  [[ $task != update || ! -e $once/kvorum.env ]] || echo "warning: has not finished a restore, recovery or replacement; to give that up, use --cancel"
  provide_folders
  [ "$(text_of "$drop_in")" = "$(text_of "$stage/drop-in")" ] || changes+="${changes:+ }service.conf"
  as_member mkdir -m 700 "$once.new"
  [ -d "$directory" ] || install -d -m 750 -g "$group" "$directory"
  chgrp -R "$group" "$stage/files"
  cp -aT "$directory/" "$stage/view" && cp -a --remove-destination "$stage"/files/* "$stage/view/"
  chgrp "$group" "$stage/view" && chmod g+rx "$stage/view"
}

# Runs `etcd --kvorum-check` as the service will run, and keeps its output in `report`.
check() {
  local lines=() variable first=
  if "$has_once" || [ "$task" = cancel ]; then lines+=("BindPaths=$once.new:$once"); fi
  if "$is_replaced"; then lines+=("TemporaryFileSystem=\"${data//%/%%}\":mode=777" UnsetEnvironment=ETCD_WAL_DIR); fi
  if ! report=$(in_new_unit --kvorum-check "${lines[@]}"); then
    first=$report
    [[ $report != *"already been bootstrapped"* ]] || fail "has no data in $data, but the cluster knows it." "Mount its volume. If the data is lost, run \`etcdutl deploy --replace $name\`."
    [[ $report != *" /etc/kvorum/"*"No such file"* ]] ||
      report+=$'\n'"To get a file into /etc/kvorum on all hosts, put it into the folder \`cluster\` of the cluster's directory."
    { [[ $report = *--kvorum-backup-url* ]] && may_lack_backup; } || fail "${report//--kvorum-restore-/--}"
    report=$(in_new_unit --kvorum-check "${lines[@]}" UnsetEnvironment=ETCD_KVORUM_BACKUP_{URL,INTERVAL,KEEP,RECIPIENTS}) || fail "$report"
  fi
  [[ $report != *"refuses to recover"* ]] || fail "$report"
  [[ -n $(value old ETCD_NAME) || $report != *"settings contradict the data"* ]] ||
    fail "$data has the data of another member, as after a start with the defaults." "If you do not need it, stop the service and move that directory away."
  for variable in $changes; do
    ! grep -q "unrecognized environment variable: $variable=." <<<"$report" || fail "$variable is not a setting of this release"
  done
  sed -n 's/^  problem:/warning:/p' <<<"$first"
  grep '^warning:' <<<"$report" || true
  [ "$task" != restore ] || grep '^next start:' <<<"$report"
}

refuse_founding() {
  [[ $report != *"next start: the member founds"* ]] ||
    fail "has no data in $data, and would found an empty cluster. Mount its volume, or use --replace or --restore." \
      "To start over without the data, delete the file \`founded\` in the cluster's directory."
}

# A restore stops all members, and then needs every link. A refused connection only means that a member is down.
require_links() {
  local url host error
  for url in $(value new ETCD_INITIAL_CLUSTER | tr , '\n' | grep -v "^$name=" | tr -d '[]'); do
    host=${url#*://}
    error=$(timeout 10 bash -c ': <"/dev/tcp/$0/$1"' "${host%:*}" "${host##*:}" 2>&1) || [[ $error = *refused* ]] ||
      fail "cannot reach $url, so the restore would not finish. Mend the network first."
  done
}

# The check replays a continuous backup. Its objects are compressed, so the member's store stands in for its size.
require_space_for_replay() {
  local folder bytes
  [[ ! -e $once.new/snapshot.db && -d $data/member/state ]] || return 0
  folder=$(value new TMPDIR)
  # The member may remove a file while it is counted.
  bytes=$(du --summarize --bytes --exclude=reserve "$data/member/state" 2>/dev/null | cut -f 1) || true
  require_space "${folder:-/tmp}" "$bytes"
}

needs_restart() {
  "$has_once" || [[ -n $changes || $task = restart ]] || [[ $task = cancel && -e $once/kvorum.env ]] ||
    # A member that is still starting may be waiting for members that its old list names.
    { ! is_ready && ! cmp -s "$settings" "$stage/files/kvorum.env"; }
}

# Whether the member serves and has to restart, so that the others must be able to spare it.
needs_turn() { if is_ready && needs_restart; then answer=yes; fi; }

note_health() { if client status &>/dev/null; then was_healthy=true; fi; }
can_be_spared() { if "$was_healthy" || client status --can-stop "$name" &>/dev/null; then answer=yes; fi; }

wait_until_spared() {
  client status --wait --timeout "${patience}s" --can-stop "$name" >"$stage/status" ||
    fail "$(cat "$stage/status")" "Mend the cluster, or take back the last change, and run this again." \
      "To accept an outage instead, first run \`systemctl stop kvorum\` on $name."
}

# A member can start with a setting that keeps its peers from reaching it.
check_health() {
  ! client status --wait --timeout 20s &>"$stage/status" || return 0
  cat "$stage/status"
  ! "$was_healthy" || fail "The cluster was healthy before the restarts, once all members had started. If a new setting is the cause, change it back with --set."
  echo "warning: the cluster is still not healthy after the restarts"
}

# Usage: put FILE TARGET MODE
# Replaces a file at once, because a member may be reading it. A missing FILE removes the TARGET.
put() {
  [ -e "$1" ] || { rm -f "$2" && return; }
  if cmp -s "$1" "$2" && [ "$(stat -c %u:%g:%a "$2")" = "0:$group:$3" ]; then return; fi
  install -D -m "$3" -g "$group" "$1" "$2.new"
  sync "$2.new"
  mv -T "$2.new" "$2"
  sync "${2%/*}"
  outcome=updated
}

install_files() {
  local file
  # The service must not be able to change its own settings and CAs.
  [ "$(stat -Lc %U "$directory")" != "$user" ] || { chown "0:$group" "$directory" && chmod 750 "$directory"; }
  for file in "$stage"/files/*; do
    [[ $file = */kvorum.env ]] || put "$file" "$directory/${file##*/}" 640
  done
  [ ! -e "$stage/mounts" ] || sort -uo "$stage/mounts" "$stage/mounts"
  put "$stage/mounts" "$mounts" 644
  put "$stage/drop-in" "$drop_in" 644
  # In this order, so that an interrupted run does not look like an edit.
  put "$stage/files/kvorum.env" "$settings" 640
  put "$stage/files/kvorum.env" "$directory/kvorum.env" 640
  # `cp -b` and editors leave this copy, with the same secrets.
  [ ! -e "$settings~" ] || chmod 600 "$settings~"
  if "$has_once" || [ "$task" = cancel ]; then as_member rm -rf "$once"; fi
  if "$has_once"; then
    as_member sync "$once.new"/* "$once.new"
    as_member mv -T "$once.new" "$once"
    sync "${once%/*}"
  fi
}

# Uses the place and the prefix that the member uses itself, which keeps it from ever founding an empty cluster.
set_data_aside() {
  local folder archive
  archive=replaced-by-deploy-$(date -u +%Y%m%dT%H%M%SZ)
  for folder in "$wal" "$data/member"; do
    [[ -d $folder && -n $(find "$folder/" -mindepth 1 -maxdepth 1 ! -name 'replaced-*' ! -name lost+found) ]] || continue
    as_member mkdir -m 700 "$folder/$archive"
    as_member find "$folder/" -mindepth 1 -maxdepth 1 ! -name 'replaced-*' ! -name lost+found -exec mv -t "$folder/$archive" {} +
    sync "$folder/$archive" "$folder"
    echo "moved the old data to $folder/$archive"
  done
}

# Stops first, so that no interruption leaves a member running with settings that look installed.
apply() {
  local action=
  if ! is_running; then action=started; elif needs_restart; then action="restarted${changes:+ for $changes}"; fi
  [[ -n $action || $(readlink "/proc/$(property MainPID)/exe") != *" (deleted)" ]] ||
    echo "warning: still runs the program from before the last installation. To change that, use --restart."
  [ -z "$action" ] || pause
  [[ $task != cancel || ! -e $once/kvorum.env ]] || echo "canceled its task"
  install_files
  ! "$is_replaced" || set_data_aside
  as_member rm -f "$superseded"
  systemctl is-enabled --quiet kvorum.service || outcome=updated
  # This also makes systemd read the drop-in.
  [ "$outcome" = unchanged ] || systemctl enable --quiet kvorum.service
  sync /etc/systemd/system{,/*.wants}
  [ -z "$action" ] || systemctl reset-failed kvorum.service
  systemctl start --no-block kvorum.service
  is_paused=false outcome=${action:-$outcome}
}

wait_until_ready() {
  local start=$SECONDS status reported='' state
  until is_ready; do
    status=$(property StatusText) state=$(property ActiveState,Job | tr -d '\n')
    # A member exits once in order to be replaced or repaired.
    if [[ $state = failed || $state = inactive || $(property NRestarts) -gt 2 ]]; then
      # Only a removed member exits (code 1) with the status 0.
      [[ $(property ExecMainCode) != 1 || $(property ExecMainStatus) != 0 ]] ||
        fail "has been removed from the cluster." "Take it out with \`etcdutl init --remove $name\`, or bring it back with \`etcdutl deploy --replace $name\`."
      fail "does not stay up: $(journalctl --quiet --output=cat --unit=kvorum.service --lines=200 | grep -E '"(fatal|panic|warn)"|Main process exited, code=(killed|dumped)' | tail -n 1)" "See \`journalctl -u kvorum\` there. If a new setting is the cause, change it back with --set. If its data is lost, use --replace."
    elif ((patience > 0 && SECONDS - start > patience)); then
      [ ! -e "$once/kvorum.env" ] || status+=$'\n'"To give up what it waits for, run \`etcdutl deploy --cancel\`."
      fail "is not ready after $patience s, and keeps trying: $status"
    elif ((SECONDS - start > 15)) && [[ -n $status && $status != "$reported" ]]; then
      echo "$status" && reported=$status
    fi
    # Input can only mean that the operator has left.
    read -rt 0.5 -u 3 || (($? > 128)) || exit
  done
  echo "$outcome"
}

# Stops the member. If the session ends before `apply`, one that ran is started again.
pause() {
  [[ $(property ActiveState) != activ* ]] || is_paused=true
  systemctl stop kvorum.service
}

# After a recovery, old members would form a second cluster, also at their next boot.
stay_stopped() {
  is_paused=false
  [ ! -d "${superseded%/*}" ] || { as_member touch "$superseded" && sync "${superseded%/*}"; }
  systemctl disable --quiet kvorum.service
  sync /etc/systemd/system{,/*.wants}
  echo "stopped until it is replaced"
}

is_superseded() { [ ! -e "$superseded" ] || answer=yes; }
is_serving() { if serves; then answer=yes; fi; }

needs_replacement() {
  if serves; then
    echo "serves, so it is not replaced. To replace it all the same, ask \`etcdctl status --can-stop\` whether the others can spare it, and only then stop its service."
  else
    answer=yes is_replaced=true
    case $(journalctl --quiet --output=cat --unit=kvorum.service --lines=200) in
    *"may lack writes that this member has"*)
      echo "warning: was left out of a recovery. Keep its old data, which may have writes that the new cluster lacks."
      ;;
    *"the cluster have different histories"*)
      echo "warning: has another history than the cluster. Keep its old data, which may have writes that the cluster lacks."
      ;;
    esac
  fi
}

require_quorum() {
  # If this member has just led, the others need an election.
  has_quorum "$1" || has_quorum "$1" ||
    fail "is not replaced, because the other members have no quorum without it." "Start them. If they are gone for good, use --recover or --restore."
}

refuse_with_quorum() { ! serves || fail "has a quorum, so there is nothing to recover. For members that are lost, use --replace."; }

refuse_unseen_data() {
  systemctl cat kvorum.service | grep -E '^(\[|Environment)' | save_variables old
  [ ! -e "$superseded" ] || fail "was stopped for a recovery. Start its survivor, and recover that one again to finish it." "Only if no member has recovered, run \`etcdutl deploy --cancel\` for the hosts that are up, and begin again."
  is_running || [ ! -d "$(value old ETCD_DATA_DIR)/member/state" ] ||
    fail "is stopped, but has data. Start it: the quorum may return, or it may be the better survivor." "If you do not want its data, move that away."
}

plan_recovery() {
  local plan
  pause
  plan=$(in_new_unit --kvorum-recover=plan 'UnsetEnvironment=ETCD_KVORUM_RECOVER KVORUM_SERVICE') || fail "$plan"
  # These are the steps of a recovery by hand.
  grep -vE '^(Stop |Then start )' <<<"$plan"
  answer=$(sed -n 's/^Then start .*--kvorum-recover=//p' <<<"$plan")
  [ -n "$answer" ] || fail "the plan has no token"
}

copy_data() {
  local folder copy
  for folder in "$data" ${wal:+"$wal"}; do
    copy=${folder%/}-before-recovery-$(date -u +%Y%m%dT%H%M%SZ)
    mkdir -m 700 "$copy" && chown -h "$user:$group" "$copy"
    as_member find "$folder/" -mindepth 1 -maxdepth 1 ! -name lost+found -exec cp -at "$copy" {} + || { rm -rf "$copy" && fail "cannot keep a copy of $folder; make room beside it"; }
    sync --file-system "$copy"
    echo "kept a copy of the data in $copy"
  done
}

# The steps' programs must not read the operator's input.
exec 3<&0 </dev/null
answer=
while echo "kvorum-answer:$answer" && IFS= read -rd '' -u 3 step; do
  answer=
  eval "$step"
done
