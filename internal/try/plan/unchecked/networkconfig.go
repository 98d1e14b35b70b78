package unchecked

import (
	"regexp"
	"slices"
	"strings"

	"towtank/internal/try/plan/untyped"
)

var (
	// componentConfigName matches the ConfigMaps in which a network plugin, load balancer or proxy keeps its settings.
	// It allows the prefix of a Helm release and the hash of kustomize. It does not match the other ConfigMaps of these
	// programs, such as antrea-ca or a dashboard.
	componentConfigName = regexp.MustCompile(`(^|-)(antrea|flannel|canal|weave-net|kindnet|kube-router|ovn|ovnkube|` +
		`multus|whereabouts|sriovdp|azure-cns|azure-npm|ip-masq-agent|kube-?vip|purelb|submariner|contour|` +
		`envoy-gateway|nginx-ingress|haproxy-ingress)` +
		`(-(agent|controller|daemon|windows))?(-(config|conf|cfg|tweaker))?(-[2456789bcdfghkmt]{10})?$`)
	// networkFileName and networkFileText identify the settings of the network in a ConfigMap of any name.
	networkFileName = regexp.MustCompile(`^(antrea-\w+\.conf|.*\.conflist|(cni|net)-conf\.json|Corefile)$`)
	networkFileText = []string{`"cniVersion"`, "kind: KubeProxyConfiguration", "nonMasqueradeCIDRs:"}
)

// configuresNetwork reports whether a ConfigMap has the settings of a network plugin, a mesh, DNS or a proxy.
func configuresNetwork(configMap *untyped.Object) bool {
	data := configMap.Map("data")
	for key := range data {
		hasText := func(text string) bool { return strings.Contains(data.Text(key), text) }
		if networkFileName.MatchString(key) || slices.ContainsFunc(networkFileText, hasText) {
			return true
		}
	}
	return networkConfigName.MatchString(configMap.Name) || componentConfigName.MatchString(configMap.Name)
}
