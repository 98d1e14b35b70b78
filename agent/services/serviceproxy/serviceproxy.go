// Package serviceproxy decides which proxy serves a Service. The agent and the tools that explain it share this
// decision. The reference model has its own, so that it can judge the agent.
package serviceproxy

import (
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/config"
)

// Label names the proxy of a Service that kube-proxy must ignore.
const Label = "service.kubernetes.io/service-proxy-name"

// Proxy is a program that can load-balance a Service.
type Proxy int

// The values of Proxy.
const (
	Agent     Proxy = iota
	KubeProxy       // it serves the Service if it runs on the node
	Other           // the proxy that Label names
	None
)

// Decision says which proxy serves a Service, and why.
type Decision struct {
	Proxy Proxy
	// Name is the value of Label, if Proxy is Other.
	Name string
	// Setting is the setting that makes the agent skip the Service, or "" if no setting is the reason.
	Setting string
}

// Decide returns the proxy of a Service that has a ClusterIP.
func Decide(cfg *config.Settings, svc *corev1.Service) Decision {
	name, isLabelled := svc.Labels[Label]
	_, isHeadless := svc.Labels[corev1.IsHeadlessService]
	namesService := func(entry string) bool {
		return entry == svc.Namespace+"/"+svc.Name || entry == svc.Spec.ClusterIP ||
			slices.Contains(svc.Spec.ClusterIPs, entry)
	}
	isOurs := cfg.ServiceProxyName != "" && name == cfg.ServiceProxyName
	isSkipped := slices.ContainsFunc(cfg.SkipServices, namesService)
	switch {
	case isLabelled && !isOurs:
		return Decision{Proxy: Other, Name: name}
	case isHeadless:
		return Decision{Proxy: None}
	case isSkipped && isLabelled: // kube-proxy ignores it too
		return Decision{Proxy: None, Setting: "skipServices"}
	case isSkipped:
		return Decision{Proxy: KubeProxy, Setting: "skipServices"}
	case cfg.ServiceProxyName != "" && !isLabelled:
		return Decision{Proxy: KubeProxy, Setting: "serviceProxyName"}
	}
	return Decision{Proxy: Agent}
}

// String returns the decision as the rest of a sentence whose subject is the Service.
func (d Decision) String() string {
	switch d.Proxy {
	case KubeProxy:
		return "is left to kube-proxy by the setting " + d.Setting
	case Other:
		return fmt.Sprintf("is served by the proxy %q (label %s)", d.Name, Label)
	case None:
		if d.Setting != "" {
			return fmt.Sprintf("is served by no proxy (setting %s and label %s)", d.Setting, Label)
		}
		return fmt.Sprintf("is served by no proxy (label %s)", corev1.IsHeadlessService)
	}
	return "is served by the agents"
}

// IsKubeProxy reports whether the Pod runs kube-proxy, or is about to. Only a Pod in the node's network namespace can.
// Outside kube-system, the labels also appear on Pods that only collect kube-proxy's metrics.
func IsKubeProxy(pod *corev1.Pod) bool {
	const name = "kube-proxy"
	hasEnded := pod.Status.Phase == corev1.PodSucceeded || pod.Status.Phase == corev1.PodFailed
	isNamed := pod.Name == name || strings.HasPrefix(pod.Name, name+"-")
	isLabelled := pod.Labels["k8s-app"] == name || pod.Labels["component"] == name
	return pod.Namespace == metav1.NamespaceSystem && pod.Spec.HostNetwork && !hasEnded && (isNamed || isLabelled)
}
