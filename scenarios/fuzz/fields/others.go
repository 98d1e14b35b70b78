package fields

import "slices"

// indirect has the fields that change without a row of a Scene. Seeds must judge a connection after such a change too.
var indirect = slices.Concat(
	each(Field{Kind: "Service", ChangedBy: "the API server, with spec.ipFamilies"}, "spec.clusterIPs"),
	each(Field{Kind: "Service", ChangedBy: "the controller and the agents, with the pool of the Service"},
		"status.conditions[].type status.conditions[].status status.conditions[].reason status.conditions[].message"),
	each(Field{Kind: "Service", ChangedBy: "creating the object again, for an immutable field"},
		"metadata.uid metadata.creationTimestamp"),
	each(Field{Kind: "Egress", ChangedBy: "creating the object again, in the random rounds"},
		"metadata.uid metadata.creationTimestamp"),
	each(Field{Kind: "Egress", ChangedBy: "the controller and the agents, with the addresses and their holders"}, `
		metadata.annotations[towtank.io/allocated-addresses] status.egressIP status.egressIPs status.egressNode
		status.conditions[].type status.conditions[].status status.conditions[].reason status.conditions[].message
		status.conditions[].node status.conditions[].address status.conditions[].warning
		status.conditions[].lastTransitionTime`),
	each(Field{Kind: "EgressGroup", ChangedBy: "the controller, with the selected Pods"},
		"groupMembers[].pod.name groupMembers[].pod.namespace metadata.ownerReferences[].uid"),
	each(Field{Kind: "ExternalIPPool", ChangedBy: "the controller, with the allocated addresses"}, `
		status.addresses.allocated[].start status.addresses.allocated[].end status.addresses.released`),
	each(Field{Kind: "IPPool", ChangedBy: "the agents, when Pods start and stop"}, `
		status.ipAddresses[].ipAddress status.ipAddresses[].phase status.ipAddresses[].owner.pod.containerID
		status.ipAddresses[].owner.pod.ifName status.ipAddresses[].owner.pod.name
		status.ipAddresses[].owner.pod.namespace status.ipAddresses[].owner.pod.node`),
	each(Field{Kind: "IPPool", ChangedBy: "the agents, when the Pods of a StatefulSet start"}, `
		status.ipAddresses[].owner.statefulSet.index status.ipAddresses[].owner.statefulSet.name
		status.ipAddresses[].owner.statefulSet.namespace`),
	each(Field{Kind: "IPPool", ChangedBy: "creating the object again, for an immutable field"},
		"metadata.creationTimestamp"),
	each(Field{Kind: "Pod", ChangedBy: "creating the object again, for an immutable field"},
		"metadata.uid metadata.creationTimestamp status.podIP status.podIPs[].ip"),
	each(Field{Kind: "Node", ChangedBy: "the events in the life of a cluster, and nodes that lose their power"}, `
		metadata.creationTimestamp spec.podCIDR spec.podCIDRs status.addresses[].address
		status.conditions[].status status.conditions[].reason status.conditions[].message`),
	each(Field{Kind: "Node", ChangedBy: "the agent, with the setting encryption"},
		"metadata.annotations[towtank.io/wireguard-public-key]"),
	each(Field{Kind: "Node", ChangedBy: "the agent, with the setting transportInterface"},
		"metadata.annotations[towtank.io/transport-addresses]"),
	each(Field{Kind: "Node", ChangedBy: "the agent"},
		"metadata.annotations[towtank.io/subnets]"),
	each(Field{Kind: "Node", ChangedBy: "the agent, when the kubelet reports a pool address"},
		"metadata.annotations[towtank.io/corrected-addresses]"),
)

// exempt has the fields that cannot change, or that affect no packet.
var exempt = slices.Concat(
	exemptIn("Egress EndpointSlice ExternalIPPool IPPool Namespace Node Pod Service", "metadata.name",
		"It cannot change."),
	exemptIn("Egress EndpointSlice NetworkPolicy Pod Service", "metadata.namespace", "It cannot change."),
	exemptIn("Egress EgressGroup ExternalIPPool IPPool Service", "metadata.resourceVersion",
		"It is the precondition of a write, and changes with every other field."),
	exemptIn("EgressGroup ExternalIPPool", "metadata.uid", "It is the precondition of a write."),
	exemptIn("Egress", "metadata.generation", "It changes with every field of the spec."),
	exemptIn("Egress Namespace Node Pod Service", "metadata.annotations", "Each key that is read has a row."),
	exemptIn("EndpointSlice Service", "metadata.labels", "Each key that is read has a row."),
	exemptIn("Service", "metadata.managedFields status.conditions[].lastTransitionTime",
		"It is only copied or ignored, and affects no packet."),
	exemptIn("EgressGroup", "metadata.ownerReferences[].kind metadata.ownerReferences[].name",
		"It cannot change, because the group has the name of its Egress."),
	exemptIn("ExternalIPPool", "status.usage.total status.usage.used",
		"It is a count for users, and affects no packet."),
	exemptIn("IPPool", "status.usage", "It is a count for users, and affects no packet."),
	exemptIn("ExternalIPPool", "status.addresses.allocated[].cidr",
		"It is never set: the controller writes start and end."),
	exemptIn("Pod", "spec.containers[].restartPolicy", "It is read only for init containers."),
	exemptIn("Pod", "metadata.annotations[kubernetes.io/config.mirror]",
		"It cannot change: only kubelet sets it, when it creates the Pod object of a static Pod."),
	exemptIn("Node", "status.addresses[].type status.daemonEndpoints.kubeletEndpoint.Port",
		"It does not change: every simulated kubelet reports the same value."),
	exemptIn("Node", "status.conditions[].type", "It is the name of a condition, and cannot change."),
	exemptIn("Egress", "metadata.annotations[kubectl.kubernetes.io/last-applied-configuration]",
		"It only tells the controller whether it may replace an address. The change of that address has a row."),
	exemptIn("Pod", "metadata.labels[component]",
		"It only marks a Pod of kube-proxy, whose rules then stay. The seeds create and delete such Pods."),
	exemptIn("Service", "metadata.labels[k8s-app]",
		"It marks the cluster's resolver in kube-system, and affects only the answers of DNS that the agent trusts."),
)
