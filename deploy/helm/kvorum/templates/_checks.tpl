{{/* Empty for manual membership. */}}
{{- define "kvorum.internal.isAutomatic" -}}
{{- if eq (.Values.membership | default "automatic") "automatic" }}true{{ end }}
{{- end }}

{{/*
Empty if the chart is rendered without access to Kubernetes, as by `helm template` and Argo CD. Every such render looks like
an installation, so it must never conclude that something does not exist. With access, even an empty list has a kind.
*/}}
{{- define "kvorum.internal.seesKubernetes" -}}
{{- if lookup "v1" "PersistentVolumeClaim" .Release.Namespace "" }}true{{ end }}
{{- end }}

{{/* The minimum age for --kvorum-compact-when-full; empty for none. Only a cluster that is known to be new gets it unasked. */}}
{{- define "kvorum.internal.compactWhenFull" -}}
{{- $age := toString .Values.compactWhenFull | trimSuffix "<nil>" }}
{{- $isInstall := and .Release.IsInstall (eq .Values.initialClusterState "new") (include "kvorum.internal.seesKubernetes" .) }}
{{- if and (not $age) $isInstall (eq (include "kvorum.internal.usedClaimCount" .) "0") }}
{{- $age = "5m" }}
{{- else if not $age }}
{{- $age = lookup "apps/v1" "StatefulSet" .Release.Namespace (include "kvorum.internal.name" .) | dig "metadata" "annotations" "kvorum/compact-when-full" "" }}
{{- end }}
{{- if ne $age "0" }}{{ $age }}{{ end }}
{{- end }}

{{/* Rejects a name that cannot work, that is taken, or that would leave the data behind. */}}
{{- define "kvorum.internal.checkName" -}}
{{- $name := include "kvorum.internal.name" . }}
{{- $path := include "kvorum.internal.chartPath" . }}
{{- if not (kindIs "string" (print "name: " $name | fromYaml | dig "name" "")) }}
{{- fail (printf "the name %q is not text in YAML: set fullnameOverride" $name) }}
{{- end }}
{{- /* Kubernetes accepts a longer StatefulSet, but not its pods: a label of 63 characters holds the name and a hash. */}}
{{- if or (gt (len $name) 52) (not (regexMatch "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$" $name)) }}
{{- fail (printf "the name %q must be at most 52 lower-case letters, digits and inner hyphens: set fullnameOverride" $name) }}
{{- end }}
{{- /* Only newer releases of Kubernetes accept such a Service. One that exists has shown that. */}}
{{- if and (regexMatch "^[0-9]" $name) (not (lookup "v1" "Service" .Release.Namespace $name)) }}
{{- fail (printf "the name %q must start with a letter, because it is also that of a Service: set fullnameOverride" $name) }}
{{- end }}

{{- /* Helm and Argo CD would let one copy overwrite the other. Only .Release is shared between subcharts. */}}
{{- if kindIs "map" .Release }}
{{- $copies := get .Release "kvorumCopies" | default list }}
{{- range $copies }}
{{- if eq .name $name }}
{{- fail (printf "%s and %s both use the name %q: set nameOverride for the new one" .path $path $name) }}
{{- else if ne .version $.Chart.Version }}
{{- fail (printf "%s and %s need the same chart version, because Helm uses the templates of one for both" .path $path) }}
{{- end }}
{{- end }}
{{- $_ := dict "name" $name "path" $path "version" .Chart.Version | append $copies | set .Release "kvorumCopies" }}
{{- end }}

{{- /* Helm protects only the objects of other releases, not those of a parent. */}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- with $live | default (lookup "v1" "Service" .Release.Namespace $name) }}
{{- if ne (dig "labels" "app.kubernetes.io/name" "" .metadata) "kvorum" }}
{{- fail (printf "the %s %q belongs to something else: set nameOverride" .kind $name) }}
{{- end }}
{{- end }}

{{- if and .Release.IsUpgrade (not $live) }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $isInRelease := eq (dig "annotations" "meta.helm.sh/release-name" "" .metadata) $.Release.Name }}
{{- $isThisCopy := eq (dig "annotations" "kvorum/chart" "" .metadata) $path }}
{{- if and $isInRelease $isThisCopy (eq (dig "labels" "app.kubernetes.io/name" "" .metadata) "kvorum") }}
{{- fail (printf "the name cannot change from %q to %q, which would be a new, empty cluster; to add a second one, upgrade without it first" .metadata.name $name) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Rejects combinations of values. values.schema.json checks each by itself. */}}
{{- define "kvorum.internal.checkValues" -}}
{{- $automatic := include "kvorum.internal.isAutomatic" . }}
{{- $tls := .Values.tls }}
{{- $restore := .Values.restore | default dict }}
{{- if and $tls.generate ($tls.certManager).enabled }}
{{- fail "set only one of tls.generate and tls.certManager.enabled" }}
{{- end }}
{{- if and (or $tls.generate ($tls.certManager).enabled (.Values.auth).rootCertificateSecret) (not $tls.enabled) }}
{{- fail "tls.generate, tls.certManager and auth.rootCertificateSecret need tls.enabled=true" }}
{{- end }}
{{- if and $restore.toTime $restore.toRevision }}
{{- fail "set only one of restore.toTime and restore.toRevision" }}
{{- end }}
{{- if and (values $restore | compact) (not $restore.url) }}
{{- fail "restore.url is not set, but other restore values are" }}
{{- end }}
{{- if and $restore.url (not $automatic) }}
{{- fail "restore.url needs membership=automatic" }}
{{- end }}
{{- range $name := list "backup" "restore" }}
{{- $location := get $.Values $name | default dict }}
{{- $url := $location.url | default "" }}
{{- if and (hasPrefix "file:" $url) (not (and $location.volume (regexMatch "^file:///backup(/|$)" $url))) }}
{{- fail (printf "a file URL in %s.url must start with file:///backup, and needs %s.volume" $name $name) }}
{{- end }}
{{- end }}
{{- range concat (.Values.extraEnv | default list) ($restore.extraEnv | default list) }}
{{- /* The init container has to know these settings too, and gets them only from extraArgs. */}}
{{- if regexMatch "^ETCD_(DATA_DIR|WAL_DIR|INITIAL_CLUSTER_TOKEN)$" .name }}
{{- fail (printf "extraEnv cannot set %s: put its flag into extraArgs" .name) }}
{{- end }}
{{- end }}
{{- /* The server refuses two values for one of its own flags, and a flag beside its variable. Only a crashing pod would show that. */}}
{{- $seen := dict }}
{{- range (include "kvorum.internal.memberPod" . | fromYaml | dig "spec" "containers" list | first).args }}
{{- $flag := regexFind "^--kvorum-[a-z-]+=" . }}
{{- if and $flag (ne (get $seen $flag | default .) .) }}
{{- fail (printf "extraArgs has %s, but the members already get %s: give it once, and use the chart's value if it has one" . (get $seen $flag)) }}
{{- end }}
{{- $_ := set $seen $flag . }}
{{- $variable := regexFind "^--[a-z0-9-]+" . | trimPrefix "--" | replace "-" "_" | upper | print "ETCD_" }}
{{- range $.Values.extraEnv }}
{{- if eq .name $variable }}
{{- fail (printf "extraEnv cannot set %s, because the members already get its flag, and refuse to start with both" .name) }}
{{- end }}
{{- end }}
{{- /* Only the volume outlasts the pod, or can be written at all. */}}
{{- if and (regexMatch "^--(data|wal)-dir=" .) (not (regexReplaceAll "^[^=]*=" . "" | clean | printf "%s/" | hasPrefix "/var/lib/etcd/")) }}
{{- fail (printf "extraArgs has %s, but the data must be on the member's volume, below /var/lib/etcd" .) }}
{{- end }}
{{- end }}
{{- range keys (.Values.jobLabels | default dict) }}
{{- if regexMatch "^app.kubernetes.io/(name|instance)$" . }}
{{- fail (printf "jobLabels cannot set %s, by which the chart finds its pods" .) }}
{{- end }}
{{- end }}
{{- range keys (.Values.jobAnnotations | default dict) }}
{{- if hasPrefix "helm.sh/hook" . }}
{{- fail (printf "jobAnnotations cannot set %s, which decides when the Jobs run" .) }}
{{- end }}
{{- end }}
{{- /* New pods would wait for a leader that admits them, and the rollout would wait for the new pods. */}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "kvorum.internal.name" .) }}
{{- $wasManual := not (dig "metadata" "annotations" "kvorum/bootstrap" "" .) }}
{{- if and $automatic $wasManual .spec.replicas (gt (int $.Values.replicas) (int .spec.replicas)) }}
{{- fail (printf "the running members do not admit new ones yet: upgrade with replicas=%v first, then grow" .spec.replicas) }}
{{- end }}
{{- /* The members would go on calling each other at the stored URLs, and the rollout notices that only at the last pod. */}}
{{- /* Without `lookup`, the check Job and the init container ask the members whether they use TLS. */}}
{{- $flags := include "kvorum.internal.identityFlags" $ }}
{{- $isGuarded := and (dig "status" "readyReplicas" 0 .) (eq ($.Values.restarts | default "safe") "safe") }}
{{- range (first .spec.template.spec.containers).args }}
{{- if and $isGuarded (hasPrefix "--initial-advertise-peer-urls=" .) (not (contains . $flags)) }}
{{- fail "tls.enabled and clusterDomain cannot change while the members run, because the cluster stores their peer URLs: restore a backup into a new release" }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
