{{- /* Takes the context, a name and the data. */}}
{{- define "kvorum.internal.generatedSecret" }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ index . 1 }}
  labels: {{- include "kvorum.internal.labels" (first .) | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    # Argo CD honours that policy only when it deletes the application, not when tls.generate is turned off.
    argocd.argoproj.io/sync-options: Prune=false
    argocd.argoproj.io/compare-options: IgnoreExtraneous
type: kubernetes.io/tls
# `helm template` cannot see the existing keys and makes new ones. Applying those must fail.
immutable: true
data: {{- toYaml (last .) | nindent 2 }}
{{- end }}

{{- /*
Takes the context, and "client" or "peer". Returns the data of the CA's Secret as JSON. The check Job needs the same CA as
the Secrets, so the first call leaves it in the values, which the templates of one chart share.
*/}}
{{- define "kvorum.internal.generatedCa" }}
{{- $root := first . }}
{{- $name := printf "%s-%s-ca" (include "kvorum.internal.name" $root) (last .) }}
{{- if not (hasKey $root.Values $name) }}
{{- $ca := (lookup "v1" "Secret" $root.Release.Namespace $name).data }}
{{- if not $ca }}
{{- $new := genCA $name 3650 }}
{{- $ca = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
{{- end }}
{{- $_ := set $root.Values $name $ca }}
{{- end }}
{{- get $root.Values $name | toJson }}
{{- end }}

{{- if .Values.tls.generate }}
{{- /* Separate CAs, so that a client cannot pose as a member. */}}
{{- range $role := list "client" "peer" }}
{{- $ca := include "kvorum.internal.generatedCa" (list $ $role) | fromJson }}
{{- $caName := printf "%s-%s-ca" (include "kvorum.internal.name" $) $role }}
{{- include "kvorum.internal.generatedSecret" (list $ $caName $ca) }}

{{- $trusted := list }}
{{- range $holder := eq $role "client" | ternary (list "client" "app") (list "peer") }}
{{- $name := include "kvorum.internal.tlsSecret" (list $ $holder) }}
{{- $data := (lookup "v1" "Secret" $.Release.Namespace $name).data }}
{{- if not $data }}
{{- $addresses := eq $holder "client" | ternary (list "127.0.0.1") list }}
{{- $dnsNames := include "kvorum.internal.dnsNames" (list $ $holder) | fromJsonArray }}
{{- /* No common name, because it would count as a user name. */}}
{{- $new := buildCustomCert (get $ca "tls.crt") (get $ca "tls.key") | genSignedCert "" $addresses $dnsNames 3650 }}
{{- $data = dict "ca.crt" (get $ca "tls.crt") "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
{{- end }}
{{- $trusted = get $data "ca.crt" | append $trusted }}
{{- include "kvorum.internal.generatedSecret" (list $ $name $data) }}
{{- end }}
{{- if gt (uniq $trusted | len) 1 }}
{{- fail (printf "the members would not trust the clients' certificate, because the Secret %s no longer has their CA: put it back, or set tls.generate=false" $caName) }}
{{- end }}
{{- end }}
{{- end }}
