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
