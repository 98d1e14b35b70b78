package services

import (
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/pipeline"
)

// What a Service port has groups for: all endpoints, those of this node for a Local policy, and those that answer for
// another node (direct server return).
const (
	roleCluster = "cluster"
	roleLocal   = "local"
	roleNode    = "node"
)

// partOf is the role of a part of a group, see pipeline.Parts.
func partOf(group uint32, i int) string { return fmt.Sprintf("%d/%d", group, i) }

// Provide gives a Service port the ids of the groups that it may need. It keeps them until it is gone.
func (s *Services) Provide(unit string) {
	if !strings.HasPrefix(unit, "svcport/") {
		return
	}
	svc, _, _ := s.parse(unit)
	if svc == nil {
		return
	}
	roles := []string{roleCluster}
	internal := svc.Spec.InternalTrafficPolicy
	if svc.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal ||
		internal != nil && *internal == corev1.ServiceInternalTrafficPolicyLocal {
		roles = append(roles, roleLocal)
	}
	if pipeline.Of(s.env.Tables).HasDSR() {
		roles = append(roles, roleNode)
	}
	endpoints := 0
	for _, slice := range s.env.Slices[serviceOf(unit)] {
		endpoints += len(slice.Endpoints)
	}
	cookie := pipeline.Cookie(pipeline.CookieService, unit)
	for _, role := range roles {
		group := s.env.Groups.ID(unit, role, cookie)
		for i := range pipeline.Parts(endpoints) {
			s.env.Groups.ID(unit, partOf(group, i), cookie)
		}
	}
}
