// Package deploy embeds the Kubernetes manifests that install and uninstall Towtank, for use by tests and tools.
package deploy

import _ "embed" // for go:embed

var (
	// CRDs is crds.yaml: the custom resource definitions.
	//go:embed crds.yaml
	CRDs []byte
	// OVS is ovs.yaml: the DaemonSet of Open vSwitch.
	//go:embed ovs.yaml
	OVS []byte
	// Agent is agent.yaml: the agent's DaemonSet, RBAC rules and settings.
	//go:embed agent.yaml
	Agent []byte
	// Controller is controller.yaml: the controller's Deployment and RBAC rules.
	//go:embed controller.yaml
	Controller []byte
	// All is towtank.yaml: CRDs, OVS, Agent and Controller in one file.
	//go:embed towtank.yaml
	All []byte
	// Uninstall is uninstall.yaml: the DaemonSet that removes Towtank from the nodes.
	//go:embed uninstall.yaml
	Uninstall []byte
)

// The ServiceAccounts that the manifests create, as namespace/name.
const (
	AgentAccount      = "kube-system/towtank-agent"
	ControllerAccount = "kube-system/towtank-controller"
)
