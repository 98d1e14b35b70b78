{{- /* The image of a list of the root and a name. */ -}}
{{- define "towtank.image" -}}
{{- $root := first . -}}
{{- with $root.Values.image.registry }}{{ trimSuffix "/" . }}/{{ end -}}
{{ last . }}:{{ $root.Values.image.tag | default $root.Chart.AppVersion }}
{{- end -}}

{{- /*
The image of Open vSwitch. Unless ovs.tag is set, an upgrade keeps the installed image, because Helm 4 would wait in vain
for the Pods of an OnDelete DaemonSet to be replaced. An image is not kept if it is from another registry, if no Pod runs
it, or if Helm did not install it: the images of 0.1 do not fit this template.
*/ -}}
{{- define "towtank.ovsImage" -}}
{{- $image := include "towtank.image" (list . "towtank-ovs") -}}
{{- $repository := regexReplaceAll `towtank-ovs:[^/]*$` $image "towtank-ovs:" -}}
{{- if .Values.ovs.tag -}}
  {{- $image = print $repository .Values.ovs.tag -}}
{{- else if .Release.IsUpgrade -}}
  {{- $set := lookup "apps/v1" "DaemonSet" "kube-system" "towtank-ovs" -}}
  {{- if and (dig "status" "numberReady" 0 $set) (dig "status" "updatedNumberScheduled" 0 $set) -}}
    {{- $installed := (first $set.spec.template.spec.containers).image -}}
    {{- if hasPrefix $repository $installed }}{{ $image = $installed }}{{ end -}}
  {{- end -}}
{{- end -}}
{{ $image }}
{{- end -}}

{{- /*
Not empty if the Pod template of Open vSwitch must stay as charts before 0.6 wrote it, without the autoscaler's
annotation. Adding it would restart Open vSwitch or stall Helm 4, so it comes with the next image. Without a cluster to
look at, as in Argo CD, only ovs.tag shows that an earlier image is kept.
*/ -}}
{{- define "towtank.keepsOVSTemplate" -}}
{{- $installed := dig "spec" "template" dict (lookup "apps/v1" "DaemonSet" "kube-system" "towtank-ovs") -}}
{{- if $installed -}}
  {{- $annotation := dig "metadata" "annotations" "cluster-autoscaler.kubernetes.io/enable-ds-eviction" "" $installed -}}
  {{- $keepsImage := eq (first $installed.spec.containers).image (include "towtank.ovsImage" .) -}}
  {{- if and $keepsImage (not $annotation) }}true{{ end -}}
{{- else if regexMatch `^0\.[1-5]\.` (toString .Values.ovs.tag) -}}
  true
{{- end -}}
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

{{- /* The Pod labels of a list of a workload's values and its component. */ -}}
{{- define "towtank.podLabels" -}}
{{- $labels := (first .).podLabels -}}
{{- range $key := list "app.kubernetes.io/name" "app.kubernetes.io/component" -}}
  {{- if hasKey ($labels | default dict) $key -}}
    {{- fail (printf "%s.podLabels: %s is set by the chart, which selects its Pods by it" (last $) $key) -}}
  {{- end -}}
{{- end -}}
{app.kubernetes.io/name: towtank, app.kubernetes.io/component: {{ last . }}
{{- range $key, $value := $labels }}, {{ quote $key }}: {{ quote $value }}{{ end -}}
}
{{- end -}}

{{- /* The further Pod annotations in a workload's values, except for those that the chart sets. */ -}}
{{- define "towtank.podAnnotations" -}}
{{- with omit (.podAnnotations | default dict) "towtank.io/settings" (include "towtank.evictionKey" .) }}
        {{- toYaml . | nindent 8 }}
{{- end }}
{{- end -}}

{{- define "towtank.evictionKey" }}cluster-autoscaler.kubernetes.io/enable-ds-eviction{{ end -}}

{{- /* The value of that annotation, from a workload's values. */ -}}
{{- define "towtank.eviction" -}}
{{ get (.podAnnotations | default dict) (include "towtank.evictionKey" .) | default "false" | quote }}
{{- end -}}

{{- /* The nodeSelector and the affinity in a workload's values. */ -}}
{{- define "towtank.placement" }}
      nodeSelector: {kubernetes.io/os: linux
      {{- range $key, $value := omit (.nodeSelector | default dict) "kubernetes.io/os" -}}
      , {{ quote $key }}: {{ quote $value }}
      {{- end -}}
      }
      {{- with .affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end -}}

{{- /*
The tolerations of a DaemonSet, from the root context and the user's list. A new node keeps some taints until it has a
network plugin, and the DaemonSet controller adds no tolerations for them, so they are added to a user's list.
*/ -}}
{{- define "towtank.nodeTolerations" }}
      tolerations:
      {{- with .tolerations }}
      {{- toYaml . | nindent 6 }}
      - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoSchedule}
      - {key: node.cloudprovider.kubernetes.io/uninitialized, operator: Exists, effect: NoSchedule}
      - {key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}
      {{- else }}
      - {operator: Exists}
      {{- end }}
{{- end -}}
