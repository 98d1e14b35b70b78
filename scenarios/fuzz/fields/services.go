package fields

import (
	"slices"

	"k8s.io/apimachinery/pkg/runtime"
)

// Services has three Services that lead to the Pods server-a, server-b and server-c. The Service front has its own
// EndpointSlices. The Service pooled gets its address from a pool. The Service rival is the youngest, and can claim
// the addresses of the other two.
var Services = &Scene{
	Objects: list(`
{apiVersion: crd.antrea.io/v1beta1, kind: ExternalIPPool, metadata: {name: fields-shared},
 spec: {ipRanges: [{start: $shared1, end: $shared4}], nodeSelector: {}}}`, `
apiVersion: v1
kind: Service
metadata: {name: front, namespace: fields}
spec:
  type: LoadBalancer
  ipFamilyPolicy: SingleStack
  ipFamilies: [$family]
  ports: [{name: tcp, port: 80, targetPort: 8080}, {name: udp, port: 53, protocol: UDP, targetPort: 8080}]
status: {loadBalancer: {ingress: [{ip: $balancer1}]}}`, `
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: front-1, namespace: fields, labels: {kubernetes.io/service-name: front}}
addressType: $family
ports: [{name: tcp, port: 8080}, {name: udp, port: 8080, protocol: UDP}]
endpoints: [{addresses: [$serverA], nodeName: $nodeA}, {addresses: [$serverB], nodeName: $nodeB}]`, `
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: front-2, namespace: fields, labels: {kubernetes.io/service-name: front}}
addressType: $family
ports: [{name: tcp, port: 8080}, {name: udp, port: 8080, protocol: UDP}]
endpoints: []`, `
apiVersion: v1
kind: Service
metadata:
  name: pooled
  namespace: fields
  annotations:
    service.antrea.io/external-ip-pool: fields-shared
    service.antrea.io/allow-shared-load-balancer-ip: "true"
spec:
  type: LoadBalancer
  ipFamilyPolicy: SingleStack
  ipFamilies: [$family]
  loadBalancerIP: $shared1
  selector: {app: server}
  ports: [{name: tcp, port: 80, targetPort: 8080}]`, `
apiVersion: v1
kind: Service
metadata: {name: rival, namespace: fields}
spec:
  ipFamilyPolicy: SingleStack
  ipFamilies: [$family]
  selector: {app: member}
  ports: [{name: tcp, port: 80, targetPort: 8080}]`),
	Fields: slices.Concat(serviceFields, sliceFields),
}

// sharingRival makes the Service rival ask for the address of the Service pooled.
const sharingRival = `{spec: {type: LoadBalancer, loadBalancerIP: $shared1, ports: [{name: tcp, port: 81, ` +
	`targetPort: 8080}]}, metadata: {annotations: {service.antrea.io/external-ip-pool: fields-shared}}}`

var serviceFields = ofKind("Service",
	Field{Path: "spec.type", Of: list("front", "pooled"), Values: list("ClusterIP", "NodePort", "LoadBalancer"),
		Undone: true},
	Field{Path: "spec.clusterIP", At: Merged, Immutable: true, Undone: true, Values: list(
		"{spec: {type: ClusterIP, clusterIP: None}}", "{spec: {type: ClusterIP}}",
		"{spec: {type: ExternalName, externalName: example.com, ipFamilies: null, ipFamilyPolicy: null}}")},
	Field{Path: "spec.ipFamilies", At: Merged, Of: list("front", "pooled"), Values: list(
		"{spec: {ipFamilyPolicy: PreferDualStack, ipFamilies: [$families]}}",
		"{spec: {ipFamilyPolicy: SingleStack, ipFamilies: [$family]}}")},
	Field{Path: "spec.externalIPs", Of: list("front", "front", "rival"), Values: list("null", "[$external1]",
		"[$external1, $external2]", "[$external2, $external1Other]", "[$balancer1]", "[$external1, $shared1]")},
	Field{Path: "spec.externalTrafficPolicy", Of: list("front", "pooled"), Values: list("Local", "Cluster")},
	Field{Path: "spec.internalTrafficPolicy", Values: list("Local", "Cluster")},
	Field{Path: "spec.healthCheckNodePort", With: "{spec: {externalTrafficPolicy: Local}}", Immutable: true,
		Undone: true, Values: list("null", "31010", "31011")},
	Field{Path: "spec.loadBalancerIP", Of: list("pooled"), Values: list("null", "$shared1", "$shared2", "$unheld"),
		Undone: true},
	Field{Path: "spec.loadBalancerSourceRanges", Of: list("front", "front", "pooled"), Values: list("null",
		"[$extNet]", "[$emptyNet]", "[$emptyNet, $extNet, $podsNet]", "[$nodesNet, $extNet]",
		"[$anyNetOther]", "[$extNetOther, $podsNet]")},
	Field{Path: "spec.ports", Undone: true, Values: list(
		"[{name: tcp, port: 80}]",
		"[{name: udp, port: 53, protocol: UDP}]",
		"[{name: udp, port: 80, protocol: UDP}, {name: tcp, port: 80}]",
		"[{name: tcp, port: 53}, {name: udp, port: 53, protocol: UDP}, {name: unserved, port: 80}]")},
	Field{Path: "spec.ports[].name", At: "spec.ports", Undone: true, Values: list(
		"[{name: tcp, port: 80, nodePort: 31000}, {name: udp, port: 53, protocol: UDP, nodePort: 31001}]",
		"[{name: web, port: 80, nodePort: 31000}, {name: udp, port: 53, protocol: UDP, nodePort: 31001}]",
		"[{name: udp, port: 80, nodePort: 31000}, {name: tcp, port: 53, protocol: UDP, nodePort: 31001}]")},
	Field{Path: "spec.ports[].port", Of: list("front", "pooled"), Values: list("82", "8080", "65535"), Undone: true},
	Field{Path: "spec.ports[].nodePort", Values: list("31002", "31003", "32767"), Undone: true},
	Field{Path: "spec.ports[].protocol", Of: list("front", "pooled"), Values: list("TCP", "UDP", "SCTP"), Undone: true},
	Field{Path: "spec.sessionAffinity", Of: list("front", "pooled"), Values: list("ClientIP", "None")},
	Field{Path: "spec.sessionAffinityConfig.clientIP.timeoutSeconds", With: "{spec: {sessionAffinity: ClientIP}}",
		Values: list("5", "600", "86400")},
	Field{Path: "status.loadBalancer.ingress[].ip", At: "status.loadBalancer.ingress", Values: list(
		"[{ip: $balancer2}]", "[{ip: $balancer1}, {ip: $balancer2}]", "[{ip: $balancer1Other}, {ip: $balancer1}]",
		"[{ip: $balancer2}, {ip: $balancer1}, {ip: $external1}]")},
	Field{Path: "status.loadBalancer.ingress[].hostname", At: "status.loadBalancer.ingress", Undone: true, Values: list(
		"[]", "[{hostname: lb.example.com}]", "[{hostname: lb.example.com}, {ip: $balancer1}]",
		"[{hostname: lb.example.com, ip: $balancer1}]")},
	Field{Path: "status.loadBalancer.ingress[].ipMode", Values: list("VIP", "Proxy"), Undone: true,
		With: "{status: {loadBalancer: {ingress: [{ip: $balancer1}, {ip: $balancer2}]}}}"},
	Field{Path: "metadata.labels[service.kubernetes.io/service-proxy-name]", Of: list("front", "pooled"), Undone: true,
		Values: list("null", "other", "towtank")},
	Field{Path: "metadata.labels[service.kubernetes.io/headless]", Values: list("null", `""`), Undone: true},
	Field{Path: "metadata.annotations[service.antrea.io/load-balancer-mode]", Of: list("front", "pooled"),
		Values: list("null", "dsr", "nat", "DSR", "other")},
	Field{Path: "metadata.annotations[service.antrea.io/external-ip-pool]", Of: list("pooled"), Undone: true,
		With: "{spec: {loadBalancerIP: null}}", Values: list("null", "fields-shared", "fields-far", "missing")},
	Field{Path: "metadata.annotations[service.antrea.io/allow-shared-load-balancer-ip]", Of: list("rival"),
		With: sharingRival, Values: list("null", `"true"`, `"false"`)},
)

const (
	// terminatingEndpoint is the only endpoint, so that its conditions decide between a reply and a rejection. Beside
	// a second endpoint, no probe could tell that a node ignores the first.
	terminatingEndpoint = `{endpoints: [
  {addresses: [$serverB], nodeName: $nodeB, conditions: {ready: false, serving: true, terminating: true}}]}`
	// hintedEndpoints leads the clients of each node and zone to the other one.
	hintedEndpoints = `{endpoints: [
  {addresses: [$serverA], nodeName: $nodeA, hints: {forZones: [{name: b}], forNodes: [{name: $nodeB}]}},
  {addresses: [$serverB], nodeName: $nodeB, hints: {forZones: [{name: a}], forNodes: [{name: $nodeA}]}}]}`
	zonedEndpoints = `{endpoints: [
  {addresses: [$serverA], nodeName: $nodeA, hints: {forZones: [{name: b}]}},
  {addresses: [$serverB], nodeName: $nodeB, hints: {forZones: [{name: a}]}}]}`
	// thirdEndpoint gives the EndpointSlice front-2 an endpoint.
	thirdEndpoint = "{endpoints: [{addresses: [$serverC], nodeName: $nodeC}]}"
)

var sliceFields = ofKind("EndpointSlice",
	Field{Path: "addressType", Of: list("front-2"), At: Merged, Immutable: true, Undone: true, Values: list(
		thirdEndpoint, "{addressType: $familyOther, endpoints: [{addresses: [$serverCOther], nodeName: $nodeC}]}",
		"{addressType: FQDN, endpoints: [{addresses: [server.example.com]}]}")},
	Field{Path: "endpoints", Of: list("front-1", "front-2"), Undone: true, Values: list("[]",
		"[{addresses: [$serverC], nodeName: $nodeC}]",
		"[{addresses: [$serverA], nodeName: $nodeA, conditions: {ready: false}}]",
		"[{addresses: [$serverB], nodeName: $nodeB}, {addresses: [$serverB], nodeName: $nodeB}]",
		"[{addresses: [$addressB], nodeName: $nodeB}, {addresses: [$ext]}]")},
	Field{Path: "endpoints[].addresses", At: "endpoints[]", Values: list(
		"{addresses: [$serverC], nodeName: $nodeC}", "{addresses: [$serverC, $serverA], nodeName: $nodeC}",
		"{addresses: [$serverA], nodeName: $nodeA}", "{addresses: [$addressA], nodeName: $nodeA}",
		"{addresses: [$ext]}")},
	Field{Path: "endpoints[].nodeName", Undone: true, Values: list("null", "$nodeA"),
		With: "{endpoints: [{addresses: [$serverA]}]}"},
	Field{Path: "endpoints[].conditions", Values: list("null", "{ready: false}", "{ready: true, terminating: true}",
		"{ready: false, serving: true, terminating: true}")},
	Field{Path: "endpoints[].conditions.ready", With: thirdEndpoint, Values: list("null", "true", "false"),
		Undone: true},
	Field{Path: "endpoints[].conditions.serving", With: terminatingEndpoint, Values: list("null", "true", "false"),
		Undone: true},
	Field{Path: "endpoints[].conditions.terminating", With: terminatingEndpoint, Values: list("null", "true", "false"),
		Undone: true},
	Field{Path: "endpoints[].hints.forZones", With: zonedEndpoints,
		Values: list("null", "[{name: a}]", "[{name: b}]", "[{name: c}, {name: b}, {name: a}]")},
	Field{Path: "endpoints[].hints.forNodes", With: hintedEndpoints,
		Values: list("null", "[{name: $nodeA}]", "[{name: $nodeB}]", "[{name: gone}, {name: $nodeC}]")},
	Field{Path: "ports[].name", Values: list("null", "web", "dns"), Undone: true},
	Field{Path: "ports[].port", Of: list("front-1", "front-2"), With: thirdEndpoint,
		Values: list("null", "8080", "9090"), Undone: true},
	Field{Path: "ports[].protocol", Values: list("TCP", "UDP", "SCTP"), Undone: true},
	Field{Path: "metadata.labels[kubernetes.io/service-name]", Of: list("front-1", "front-2"), With: thirdEndpoint,
		Values: list("null", "front", "rival"), Undone: true},
	Field{Path: "metadata.labels[service.kubernetes.io/headless]", Values: list("null", `""`), Undone: true},
)

// validService returns a copy of a Service without the fields that the API server rejects for its type or affinity.
func validService(service Object) Object {
	valid := runtime.DeepCopyJSON(service)
	spec := valid["spec"].(map[string]any)
	if spec["sessionAffinity"] != "ClientIP" {
		delete(spec, "sessionAffinityConfig")
	}
	if spec["type"] == "LoadBalancer" {
		return valid
	}
	delete(valid, "status")
	delete(spec, "loadBalancerSourceRanges")
	if spec["type"] != "NodePort" {
		delete(spec, "externalTrafficPolicy")
	}
	return valid
}
