package fields

import (
	"fmt"
	"slices"
)

// Pods has the Namespace fields and its Pod member. The Services, Egresses and policies of the other Scenes select
// that Pod, or do so after a change of its labels.
var Pods = &Scene{
	Objects: list(`
{apiVersion: v1, kind: Namespace, metadata: {name: fields, labels: {stage: one}}}`, `
apiVersion: v1
kind: Pod
metadata: {name: member, namespace: fields, labels: {app: member, guarded: "yes"}}
spec:
  nodeName: $nodeB
  containers:
  - name: main
    image: main
    ports: [{name: http, containerPort: 8080}, {name: dns, containerPort: 8080, protocol: UDP}]`),
	Fields: slices.Concat(podFields, containerFields("containers"), containerFields("initContainers"), []Field{
		{Kind: "Namespace", Path: "metadata.labels", At: "metadata.labels[stage]", Values: list("null", "one", "two")},
	}),
}

var podFields = ofKind("Pod",
	Field{Path: "metadata.labels", Values: list("{}", `{app: member, guarded: "yes"}`, "{app: server}",
		"{app: member, role: client, side: c}", `{app: member, role: client, second: "", guarded: "yes"}`)},
	Field{Path: "spec.nodeName", Immutable: true, Values: list("$nodeA", "$nodeB")},
	Field{Path: "spec.hostNetwork", Immutable: true, Undone: true, Values: list("null", "true")},
	Field{Path: "spec.initContainers[].restartPolicy", Immutable: true, Values: list("null", "Always"),
		With: "{spec: {initContainers: [{name: side, image: side, ports: [{name: side, containerPort: 9090}]}]}}"},
	Field{Path: "metadata.deletionTimestamp", Immutable: true,
		Steps: list("pod-terminate fields/member serving=true")},
	Field{Path: "status.phase", Immutable: true,
		Steps: list(`patch pod fields/member {"status":{"phase":"Succeeded"}}`)},
)

// containerFields returns the rows for the ports of the containers or the initContainers of a Pod.
func containerFields(containers string) []Field {
	port := "spec." + containers + "[].ports[]"
	container := "name: main, image: main"
	name := "http"
	hostPort := 4320
	if containers == "initContainers" {
		container = "name: side, image: side, restartPolicy: Always"
		name = "side"
		hostPort = 4321
	}
	with := fmt.Sprintf("{spec: {%s: [{%s, ports: [{name: %s, containerPort: 8080, hostPort: %d}]}]}}",
		containers, container, name, hostPort)
	rows := ofKind("Pod",
		Field{Path: port + ".name", Values: list("null", name, "other")},
		Field{Path: port + ".containerPort", Values: list("8080", "9090")},
		Field{Path: port + ".protocol", Values: list("TCP", "UDP", "SCTP")},
		Field{Path: port + ".hostPort", Values: list("null", fmt.Sprint(hostPort), fmt.Sprint(hostPort+2))},
		Field{Path: port + ".hostIP", Values: list("null", "$addressB", "127.0.0.1")},
	)
	for i := range rows {
		rows[i].With = with
		rows[i].Immutable = true
		rows[i].Undone = true
	}
	return rows
}

// IPPools has the Namespace fields-pooled, whose Pod pooled gets its address from an IPPool. Since the agent reads
// these fields only when a Pod starts, the generator creates that Pod again after each change.
var IPPools = &Scene{
	Objects: list(`
{apiVersion: crd.antrea.io/v1beta1, kind: IPPool, metadata: {name: fields-pods},
 spec: {ipRanges: [`+podRanges+`]}}`, `
{apiVersion: crd.antrea.io/v1beta1, kind: IPPool, metadata: {name: fields-more},
 spec: {ipRanges: [{cidr: $podSecond}, {cidr: $podSecondOther}]}}`, `
{apiVersion: v1, kind: Namespace,
 metadata: {name: fields-pooled, annotations: {ipam.antrea.io/ippools: fields-pods}}}`, `
{apiVersion: v1, kind: Pod, metadata: {name: pooled, namespace: fields-pooled, labels: {role: client}},
 spec: {nodeName: $nodeB, containers: [{name: main, image: main, ports: [{containerPort: 8080}]}]}}`),
	Fields: []Field{
		{Kind: "IPPool", Path: "spec.ipRanges[].cidr", At: "spec.ipRanges", Immutable: true, Values: list(
			"[{cidr: $podMore}, {cidr: $podMoreOther}]", "[{cidr: $podMore}, "+podRanges+"]")},
		{Kind: "IPPool", Path: "spec.ipRanges[].start", At: "spec.ipRanges", Immutable: true, Values: list(
			"[{start: $pod5, end: $pod6}, "+podRanges+"]", "[{start: $pod9, end: $pod6}, "+podRanges+"]")},
		{Kind: "IPPool", Path: "spec.ipRanges[].end", At: "spec.ipRanges", Immutable: true, Values: list(
			"[{start: $pod9, end: $pod9}, "+podRanges+"]", "[{start: $pod9, end: $pod9Other}, "+podRanges+"]")},
		{Kind: "IPPool", Path: "spec.subnetInfo.gateway", At: "spec.subnetInfo", Values: list("null",
			"{gateway: $pod1, prefixLength: $length}", "{gateway: $pod2, prefixLength: $length}")},
		{Kind: "IPPool", Path: "spec.subnetInfo.prefixLength", With: "{spec: {subnetInfo: {gateway: $pod1}}}",
			Values: list("$length", "$longer")},
		{Kind: "IPPool", Path: "spec.subnetInfo.vlan", Values: list("null", "21"), Undone: true,
			With: "{spec: {subnetInfo: {gateway: $pod1, prefixLength: $length}}}"},
		{Kind: "Namespace", Path: "metadata.annotations[ipam.antrea.io/ippools]", Undone: true,
			Values: list("null", "fields-pods", "fields-more", `"fields-more,fields-pods"`)},
		{Kind: "Pod", Path: "metadata.annotations[ipam.antrea.io/ippools]", Immutable: true, Undone: true,
			Values: list("null", "fields-more", `"fields-pods,fields-more"`)},
		{Kind: "Pod", Path: "metadata.annotations[ipam.antrea.io/pod-ips]", Immutable: true, Undone: true,
			Values: list("null", "$pod5", "$pod6")},
	},
}

const podRanges = "{start: $pod1, end: $pod6}, {start: $pod1Other, end: $pod6Other}"
