{{- /* What agents would refuse. As patterns of the schema, these would give errors that nobody can read. */ -}}
{{- define "towtank.check" -}}
{{- if and .Values.settings.proxyAll (not .Values.apiServer.host) -}}
  {{- fail "apiServer.host: is required with settings.proxyAll, as no kube-proxy leads agents to the API server" -}}
{{- end -}}
{{- if not (regexMatch `^([-.0-9a-zA-Z]*|[0-9a-fA-F]*:[0-9a-fA-F]*:[0-9a-fA-F:.]*)$` .Values.apiServer.host) -}}
  {{- fail (printf "apiServer.host: found %q, allowed: a name or an address, without a port" .Values.apiServer.host) -}}
{{- end -}}
{{- if and .Values.settings.noSNAT (not (has (toString .Values.settings.trafficMode) (list "noEncap" "hybrid"))) -}}
  {{- fail "settings.noSNAT: needs settings.trafficMode noEncap or hybrid" -}}
{{- end -}}
{{- with .Values.ovs.bridgedUplink -}}
  {{- if not $.Values.ovs.enabled -}}
    {{- fail "ovs.bridgedUplink: needs ovs.enabled, as the chart's own Open vSwitch creates the bridge" -}}
  {{- else if eq . (toString $.Values.settings.transportInterface) -}}
    {{- fail (printf "settings.transportInterface: name the bridge br-towtank, which takes the addresses of %s" .) -}}
  {{- end -}}
{{- end -}}
{{- if has .Values.settings.encryption (list "preferred" "required") -}}
  {{- if ne (.Values.settings.trafficMode | default "encap") "encap" -}}
    {{- fail "settings.encryption: needs settings.trafficMode encap, as only tunnels are encrypted" -}}
  {{- else if .Values.settings.hardwareOffload -}}
    {{- fail "settings.encryption: cannot be combined with settings.hardwareOffload" -}}
  {{- else if and .Values.ovs.enabled (ne .Values.ovs.datapath "system") -}}
    {{- fail "settings.encryption: needs ovs.datapath system, as userspace tunnels bypass WireGuard" -}}
  {{- else if and (eq .Values.settings.encryption "required") (not .Values.settings.clusterCIDRs) -}}
    {{- fail "settings.encryption: required needs settings.clusterCIDRs, the networks of all Pod addresses" -}}
  {{- end -}}
{{- end -}}
{{- $byte := `(25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)` -}}
{{- $v4 := printf `(%s\.){3}%s/(3[0-2]|[12]?\d)` $byte $byte -}}
{{- $groups := `([0-9a-fA-F]{1,4}(:[0-9a-fA-F]{1,4}){0,6})?` -}}
{{- $v6 := printf `(%s::%s|([0-9a-fA-F]{1,4}:){7}[0-9a-fA-F]{1,4})/(12[0-8]|1[01]\d|[1-9]?\d)` $groups $groups -}}
{{- range $key := list "serviceCIDRs" "clusterCIDRs" "nodePortAddresses" "exceptCIDRs" -}}
  {{- range $i, $cidr := get $.Values.settings $key | default list -}}
    {{- if not (regexMatch (printf "^(%s|%s)$" $v4 $v6) $cidr) -}}
      {{- fail (printf "settings.%s[%d]: found %q, allowed: a network, such as 10.96.0.0/12" $key $i $cidr) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- $label := `[a-z0-9]([-a-z0-9]*[a-z0-9])?` -}}
{{- $resolver := printf `^(%s/%s|(%s\.){3}%s|[0-9a-fA-F]*:[0-9a-fA-F:]+)$` $label $label $byte $byte -}}
{{- range $i, $r := .Values.settings.resolvers | default list -}}
  {{- if not (regexMatch $resolver $r) -}}
    {{- fail (printf "settings.resolvers[%d]: found %q, allowed: an IP address, or NAMESPACE/SERVICE" $i $r) -}}
  {{- end -}}
{{- end -}}
{{- $duration := `^([1-9]\d*(\.\d+)?[hms]|[1-9]\d{3,}ms)(\d+(\.\d+)?(ms|m|s))*$` -}}
{{- range $key := list "auditEvery" "memberTimeout" "memberRejoin" "minDomainTTL" -}}
  {{- with get $.Values.settings $key -}}
    {{- if not (regexMatch $duration .) -}}
      {{- fail (printf "settings.%s: found %q, allowed: 1s and more, such as 90s or 1m30s" $key .) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- with .Values.settings.agentGrace -}}
  {{- if not (or (eq . "0s") (regexMatch $duration .)) -}}
    {{- fail (printf "settings.agentGrace: found %q, allowed: 0s, or 1s and more, such as 5m" .) -}}
  {{- end -}}
{{- end -}}
{{- with .Values.settings.minDomainTTL -}}
  {{- $start := toDate "2006" "2000" -}}
  {{- if (dateModify . $start).After (dateModify "168h" $start) -}}
    {{- fail (printf "settings.minDomainTTL: found %q, allowed: 168h and less" .) -}}
  {{- end -}}
{{- end -}}
{{- end -}}
