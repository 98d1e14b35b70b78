package fields

import "slices"

// VLANStep declares the network of the pool fields-vlan.
const VLANStep = "network fields cidr=$vlanNet vlan=21"

// Egresses has three pools and two Egresses. The older Egress, fields-first, selects the Pods client-a and client-b,
// and only $nodeB may hold its address. The younger one selects client-b and server-a, and has an address in a VLAN.
var Egresses = &Scene{
	Objects: list(`
{apiVersion: v1, kind: Node, spec: {}, metadata: {name: $nodeB, annotations: {}, labels: {fields: gateway}}}`, `
{apiVersion: crd.antrea.io/v1beta1, kind: ExternalIPPool, metadata: {name: fields-near},
 spec: {ipRanges: [{start: $near1, end: $near6}], nodeSelector: {matchLabels: {fields: gateway}}}}`, `
{apiVersion: crd.antrea.io/v1beta1, kind: ExternalIPPool, metadata: {name: fields-far},
 spec: {ipRanges: [{start: $far1, end: $far6}, {start: $far1Other, end: $far6Other}], nodeSelector: {}}}`, `
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: fields-vlan}
spec:
  ipRanges: [{start: $vlan1, end: $vlan6}]
  subnetInfo: {gateway: $vlanRouter, prefixLength: $length, vlan: 21}
  nodeSelector: {}`, `
{apiVersion: crd.antrea.io/v1beta1, kind: Egress, metadata: {name: fields-first},
 spec: {appliedTo: {podSelector: {matchLabels: {role: client}}}, externalIPPool: fields-near}}`, `
{apiVersion: crd.antrea.io/v1beta1, kind: Egress, metadata: {name: fields-second},
 spec: {appliedTo: {podSelector: {matchExpressions: [{key: second, operator: Exists}]}},
        externalIPPool: fields-vlan}}`),
	Fields: slices.Concat(egressFields, externalPoolFields, nodeFields),
}

const (
	withoutLists   = "{spec: {egressIPs: null, externalIPPools: null}}"
	withoutSingles = "{spec: {egressIP: null, externalIPPool: null, egressIPs: null, externalIPPools: null}}"
)

var bothEgresses = list("fields-first", "fields-second")

var egressFields = ofKind("Egress",
	Field{Path: "spec.appliedTo.podSelector", Of: bothEgresses, Undone: true, Values: list("null",
		"{matchLabels: {role: client}}", "{matchLabels: {role: client, side: b}}",
		"{matchExpressions: [{key: side, operator: In, values: [a, c]}]}",
		"{matchLabels: {role: client}, matchExpressions: [{key: side, operator: NotIn, values: [a]}]}")},
	Field{Path: "spec.appliedTo.namespaceSelector", Of: bothEgresses, Values: list("null", "{}",
		"{matchLabels: {stage: one}}", "{matchLabels: {stage: two}}",
		"{matchExpressions: [{key: stage, operator: Exists}]}")},
	Field{Path: "spec.egressIP", At: Merged, With: withoutLists, Undone: true, Values: list(
		"{spec: {externalIPPool: fields-near, egressIP: $near1}}",
		"{spec: {externalIPPool: fields-near, egressIP: $near2}}",
		"{spec: {externalIPPool: fields-near, egressIP: $far6}}",
		"{spec: {externalIPPool: fields-vlan, egressIP: $vlan1}}",
		"{spec: {externalIPPool: fields-shared, egressIP: $shared1}}",
		"{spec: {externalIPPool: null, egressIP: $addressB}}",
		"{spec: {externalIPPool: null, egressIP: $unheld}}")},
	Field{Path: "spec.egressIPs", At: Merged, With: withoutSingles, Undone: true, Values: list(
		"{spec: {externalIPPools: [fields-far], egressIPs: [$far1]}}",
		"{spec: {externalIPPools: [fields-far, fields-far], egressIPs: [$far1, $far6]}}",
		"{spec: {externalIPPools: [fields-far, fields-far], egressIPs: [$far6, $far1]}}",
		"{spec: {externalIPPools: [fields-far, fields-far], egressIPs: [$far1Other, $far1]}}",
		"{spec: {egressIPs: [$addressB, $addressBOther]}}")},
	Field{Path: "spec.externalIPPool", Of: bothEgresses, With: withoutSingles, Undone: true,
		Values: list("fields-near", "fields-far", "fields-vlan", "missing")},
	Field{Path: "spec.externalIPPools", With: withoutSingles, Undone: true, Values: list("[fields-near]",
		"[fields-near, fields-near]", "[fields-far, fields-near]", "[fields-near, fields-vlan]",
		"[fields-near, missing]")},
	Field{Path: "spec.bandwidth", Of: bothEgresses, Values: list("null", "{rate: 10M, burst: 20M}")},
	Field{Path: "spec.bandwidth.rate", Of: bothEgresses, With: "{spec: {bandwidth: {burst: 3M}}}",
		Values: list("800k", "5Mi", "10G")},
	Field{Path: "spec.bandwidth.burst", Of: bothEgresses, With: "{spec: {bandwidth: {rate: 800k}}}",
		Values: list("3M", "7M", "40Mi")},
	Field{Path: "spec.to[].cidr", Of: bothEgresses, At: "spec.to", Values: list("null", "[{cidr: $extNet}]",
		"[{cidr: $nodesNet}]", "[{cidr: $emptyNet}]",
		"[{cidr: $emptyNet}, {cidr: $hostsNet}, {cidr: $vlanNet}]",
		"[{cidr: $anyNetOther}]", "[{cidr: $anyNet}, {cidr: $extNet}]")},
	Field{Path: "spec.to[].except", Of: bothEgresses, At: "spec.to", Values: list("[{cidr: $anyNet}]",
		"[{cidr: $anyNet, except: [$extNet]}]", "[{cidr: $anyNet, except: [$emptyNet]}]",
		"[{cidr: $anyNet, except: [$emptyNet, $hostsNet, $podsNet]}]",
		"[{cidr: $anyNet, except: [$hostsNet]}, {cidr: $extNet}]")},
)

// nearRange is the range from which the pool fields-near has allocated addresses. The API server rejects its removal.
const nearRange = "{start: $near1, end: $near6}"

var externalPoolFields = ofKind("ExternalIPPool",
	Field{Path: "spec.ipRanges[].cidr", At: "spec.ipRanges", Undone: true, Values: list("[{cidr: $nearNet}]",
		"["+nearRange+", {cidr: $spareNet}]", "["+nearRange+", {cidr: $spareOne}]",
		"[{cidr: $nearNet}, "+nearRange+"]")},
	Field{Path: "spec.ipRanges[].start", At: "spec.ipRanges", Undone: true, Values: list(
		"["+nearRange+", {start: $spare1, end: $spare2}]", "["+nearRange+", {start: $spare2, end: $spare2}]",
		"["+nearRange+", {start: $spare6, end: $spare2}]")},
	Field{Path: "spec.ipRanges[].end", At: "spec.ipRanges", Undone: true, Values: list(
		"["+nearRange+", {start: $spare1, end: $spare1}]", "["+nearRange+", {start: $spare1, end: $spare6}]",
		"["+nearRange+", {start: $spare1, end: $spare6Other}]")},
	Field{Path: "spec.nodeSelector", Of: list("fields-near", "fields-vlan"), Values: list("{}",
		"{matchLabels: {kubernetes.io/hostname: $nodeA}}", "{matchLabels: {fields: gateway}}",
		"{matchExpressions: [{key: kubernetes.io/hostname, operator: NotIn, values: [$nodeA, $nodeB]}]}")},
	Field{Path: "spec.subnetInfo", Of: list("fields-vlan"), Undone: true,
		Values: list("null", "{gateway: $vlanRouter, prefixLength: $length, vlan: 21}")},
	Field{Path: "spec.subnetInfo.gateway", Of: list("fields-vlan"), Values: list("$vlanRouter", "$vlanUnused"),
		Undone: true},
	Field{Path: "spec.subnetInfo.prefixLength", Of: list("fields-vlan"),
		Values: list("$length", "$longer", "$shorter")},
	Field{Path: "spec.subnetInfo.vlan", Of: list("fields-vlan"), Values: list("null", "21", "22"), Undone: true},
)

var nodeFields = ofKind("Node",
	Field{Path: "metadata.labels", At: "metadata.labels[fields]", Values: list("null", "gateway", "other"),
		Undone: true},
	Field{Path: "metadata.labels[topology.kubernetes.io/zone]", Values: list("null", "a", "b")},
	Field{Path: "metadata.labels[kubernetes.io/os]", Values: list("linux", "windows"), Undone: true},
	Field{Path: "metadata.annotations[node.antrea.io/max-egress-ips]", Undone: true,
		Values: list("null", `"0"`, `"1"`, `"2"`, `"-1"`, "many")},
	Field{Path: "spec.unschedulable", Values: list("null", "true")},
	Field{Path: "spec.taints[].key", At: "spec.taints", Undone: true, Values: list("null",
		"[{key: ToBeDeletedByClusterAutoscaler, effect: NoSchedule}]", "[{key: dedicated, effect: NoSchedule}]",
		"[{key: dedicated, effect: NoSchedule}, {key: karpenter.sh/disrupted, effect: NoSchedule}]")},
	Field{Path: "spec.taints[].value", Undone: true, Values: list("null", "disrupting", "other"),
		With: "{spec: {taints: [{key: karpenter.sh/disruption, effect: NoSchedule}]}}"},
)
