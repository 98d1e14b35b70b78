package state

import (
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/internal/reads"
)

// modeAnnotation overrides the setting loadBalancerMode for a Service. The name is Antrea's.
const modeAnnotation = "service.antrea.io/load-balancer-mode"

func (s *State) deriveDirect() {
	v := s.View
	v.Direct = reads.Project(v.Services, func(_ string, svc *corev1.Service) (bool, bool) {
		mode := strings.ToLower(svc.Annotations[modeAnnotation])
		if mode != "dsr" && mode != "nat" {
			mode = v.Cfg.LoadBalancerMode
		}
		isExternal := svc.Spec.Type == corev1.ServiceTypeLoadBalancer || len(svc.Spec.ExternalIPs) > 0
		return true, mode == "dsr" && isExternal && v.Cfg.HasTunnel()
	})
	v.anyDirect = reads.Derive(s.Graph, func() bool { return v.Direct.Len() > 0 })
}

// AnyDirect reports whether any Service uses direct server return.
func (v *View) AnyDirect() bool { return v.anyDirect() }
