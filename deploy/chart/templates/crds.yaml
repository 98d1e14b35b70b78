{{- if .Values.crds.enabled }}
{{- /* They are templates, so that an upgrade changes them. Deleting them would delete all Egresses and pools. */}}
{{ .Files.Get "files/crds.yaml" | replace "\nmetadata:\n" "\nmetadata:\n  annotations: {helm.sh/resource-policy: keep}\n" }}
{{- end }}
