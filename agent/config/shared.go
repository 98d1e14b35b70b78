package config

// SharedSettings holds the settings of version 0.7 and later. Config embeds it, and so do the settings file and the
// options of scenarios, of the simulator and of the reference model. docs/reference/settings.md describes each field
// under the name in its JSON tag.
type SharedSettings struct {
	// ServiceProxyName makes the agent serve only the Services whose label service.kubernetes.io/service-proxy-name has
	// this value. If it is empty, the agent serves only the Services without that label.
	ServiceProxyName string `json:"serviceProxyName,omitempty"`
	// RemoveKubeProxyRules makes an agent that replaces kube-proxy remove what a stopped kube-proxy has left.
	RemoveKubeProxyRules bool `json:"removeKubeProxyRules,omitempty"`
	// AcceptVirtualSources accepts packets whose source is one of Towtank's virtual addresses before the host's own
	// iptables rules see them.
	AcceptVirtualSources bool `json:"acceptVirtualSources,omitempty"`
}
