{{- define "accessSecret" }}{{ .Values.accessSecret | default (printf "%s-access" .Release.Name) }}{{ end }}
{{- define "natsSecret" }}{{ .Values.natsSecret | default (printf "%s-nats" .Release.Name) }}{{ end }}

{{- /* Renders "yes" for a cluster with access control and TLS, else nothing. values.yaml has the rules. */}}
{{- define "secured" }}
{{- $asked := get .Values "access" | toString | default "true" }}
{{- if not (has $asked (list "true" "false")) }}
{{- fail "access must be true or false" }}
{{- end }}
{{- $namespace := .Release.Namespace }}
{{- $installed := lookup "v1" "ConfigMap" $namespace (printf "%s-nats" .Release.Name) | dig "data" "nats.conf" "" }}
{{- $wasSecured := contains "cert_file" $installed }}
{{- if eq $asked "false" }}
  {{- if or .Values.accessSecret .Values.natsSecret .Values.tlsSecret $wasSecured }}
  {{- fail "access=false can't be used with accessSecret, natsSecret or tlsSecret, or for a release that is secured" }}
  {{- end }}
{{- else if and $installed (not $wasSecured) (lookup "apps/v1" "StatefulSet" $namespace .Release.Name) }}
  {{- fail (printf "This release is open. To keep it so, set access=false. A secured NATS server can't join open ones, so to secure it, stop all pods, which keeps their volumes, and upgrade again: kubectl delete statefulset %s --namespace %s --cascade=foreground" .Release.Name $namespace) }}
{{- else }}yes{{ end }}
{{- end }}
