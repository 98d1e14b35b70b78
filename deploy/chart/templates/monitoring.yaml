{{- $labels := merge (dict "app.kubernetes.io/name" "towtank") .Values.monitoring.labels -}}
{{- if and .Values.monitoring.enabled .Values.monitoring.operator }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: towtank
  namespace: kube-system
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: towtank}
  podMetricsEndpoints:
  - port: metrics
    relabelings:
    - {sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: node}
    - {sourceLabels: [__meta_kubernetes_pod_container_name], targetLabel: job, replacement: towtank-$1}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: towtank
  namespace: kube-system
  labels: {{ toJson $labels }}
spec:
  {{- .Files.Get "files/rules.yaml" | nindent 2 }}
{{- end }}
{{- if and .Values.monitoring.enabled .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: towtank-dashboard
  namespace: kube-system
  labels: {{ merge (dict "grafana_dashboard" "1") $labels | toJson }}
data:
  towtank.json: {{ .Files.Get "files/dashboard.json" | quote }}
{{- end }}
