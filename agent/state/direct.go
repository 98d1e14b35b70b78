package state

import (
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/config"
	"towtank/agent/reads"
	"towtank/agent/services/serviceproxy"
	"towtank/datapath/modes"
)

// modeAnnotation overrides the setting loadBalancerMode for a Service. The name is Antrea's.
const modeAnnotation = "service.antrea.io/load-balancer-mode"

func (s *State) deriveDirect() {
	v := s.View
	v.Direct = reads.Project(v.Services, func(_ string, svc *corev1.Service) (bool, bool) {
		mode := strings.ToLower(svc.Annotations[modeAnnotation])
		if mode != modes.LoadBalancerDSR && mode != modes.LoadBalancerNAT {
			mode = v.Cfg.LoadBalancerMode
		}
		isExternal := svc.Spec.Type == corev1.ServiceTypeLoadBalancer
		if len(svc.Spec.ExternalIPs) > 0 {
			// A tenant can put any machine's address in externalIPs, and would capture all its ports. So only the
			// cluster-wide setting enables DSR for such a Service.
			isExternal = v.Cfg.LoadBalancerMode == modes.LoadBalancerDSR
		}
		return true, mode == modes.LoadBalancerDSR && isExternal && v.Cfg.HasTunnel() && !IsSkipped(v.Cfg, svc)
	})
	v.anyDirect = reads.Derive(s.Graph, func() bool { return v.Direct.Len() > 0 })
}

// AnyDirect reports whether any Service uses direct server return.
func (v *View) AnyDirect() bool { return v.anyDirect() }

// IsSkipped reports whether the agent should not proxy the Service svc.
func IsSkipped(cfg *config.Config, svc *corev1.Service) bool {
	return serviceproxy.Decide(&cfg.Settings, svc).Proxy != serviceproxy.Agent
}
