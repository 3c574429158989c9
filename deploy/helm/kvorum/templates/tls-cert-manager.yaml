{{- if (.Values.tls.certManager).enabled }}
{{- range $role := list "client" "peer" }}
{{- $name := print (include "kvorum.internal.name" $) "-" $role }}
{{- $issuer := get $.Values.tls.certManager (print $role "IssuerRef") }}
{{- if not $issuer }}
{{- $issuer = dict "kind" "Issuer" "name" (print $name "-ca") }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
  labels: {{- include "kvorum.internal.labels" $ | nindent 4 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-ca
  labels: {{- include "kvorum.internal.labels" $ | nindent 4 }}
spec:
  isCA: true
  commonName: {{ $name }}-ca
  secretName: {{ $name }}-ca
  # As cert-manager writes it back, or Argo CD reports a difference.
  duration: 87600h0m0s
  # With a new key, a renewed CA would not verify the certificates in use.
  privateKey: { algorithm: ECDSA, rotationPolicy: Never }
  issuerRef: { kind: Issuer, name: {{ $name }}-self-signed }
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-ca
  labels: {{- include "kvorum.internal.labels" $ | nindent 4 }}
spec:
  ca: { secretName: {{ $name }}-ca }
{{- end }}
{{- range $holder := eq $role "client" | ternary (list "client" "app") (list "peer") }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ include "kvorum.internal.name" $ }}-{{ $holder }}
  labels: {{- include "kvorum.internal.labels" $ | nindent 4 }}
spec:
  secretName: {{ include "kvorum.internal.tlsSecret" (list $ $holder) }}
  dnsNames: {{ include "kvorum.internal.dnsNames" (list $ $holder) }}
  {{- if eq $holder "client" }}
  ipAddresses: [127.0.0.1]
  {{- end }}
  usages: [digital signature, {{ if ne $holder "app" }}server auth, {{ end }}client auth]
  privateKey: { algorithm: ECDSA }
  issuerRef: {{- toYaml $issuer | nindent 4 }}
{{- end }}
{{- end }}
{{- end }}
