{{- /* The image of a list of the root and a name. */ -}}
{{- define "towtank.image" -}}
{{- $root := first . -}}
{{- with $root.Values.image.registry }}{{ trimSuffix "/" . }}/{{ end -}}
{{ last . }}:{{ $root.Values.image.tag | default $root.Chart.AppVersion }}
{{- end -}}

{{- define "towtank.pullSecrets" -}}
{{- with .Values.image.pullSecrets }}
      imagePullSecrets:
      {{- range . }}
      - name: {{ quote . }}
      {{- end }}
{{- end }}
{{- end -}}

{{- define "towtank.logLevel" -}}
{{- with .Values.logLevel }}
        - --log-level={{ . }}
{{- end }}
{{- end -}}

{{- define "towtank.settings" -}}
{{- $cidrs := .Values.settings.serviceCIDRs | default list -}}
{{- if and (not $cidrs) (.Capabilities.APIVersions.Has "networking.k8s.io/v1/ServiceCIDR") -}}
  {{- range (lookup "networking.k8s.io/v1" "ServiceCIDR" "" "").items -}}
    {{- $cidrs = concat $cidrs .spec.cidrs -}}
  {{- end -}}
{{- end -}}
serviceCIDRs: [{{ $cidrs | uniq | default (list "10.96.0.0/16") | join ", " }}]
{{ omit .Values.settings "serviceCIDRs" | toYaml }}
{{- end -}}
