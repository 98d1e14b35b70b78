package services

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/agent/pipeline"
	"towtank/agent/policies/rule"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

// These roles distinguish the OpenFlow groups of one Service port.
//   - roleCluster has the endpoints for the Cluster traffic policy.
//   - roleLocal has the endpoints for the Local traffic policy.
//   - roleNode has the local endpoints that answer another node's clients by direct server return.
//   - roleDSR chooses the node that answers by direct server return.
const (
	roleCluster = "cluster"
	roleLocal   = "local"
	roleNode    = "node"
	roleDSR     = "dsr"
)

// roleOf returns the role of the OpenFlow group g, such as "pods local=false strict=true". A role is the name that
// distinguishes a group from the other groups of its Service port, and under which state.Groups allocates its ID.
func roleOf(g pipeline.PodGroup) string {
	return fmt.Sprintf("pods local=%t strict=%t", g.Local, g.Strict)
}

// subgroupRole returns the name under which the ID of subgroup i of the given OpenFlow group is allocated. A group with
// many endpoints is divided into subgroups (see pipeline.Node.Parts).
func subgroupRole(group uint32, i int) string { return fmt.Sprintf("%d/%d", group, i) }

// allocate reserves IDs for the OpenFlow groups that a Service port may need. The port keeps the IDs until it is
// deleted.
func (s *Services) allocate(key unit.Port) {
	svc, port := findPort(s.view, key)
	if svc == nil {
		delete(s.renderer.endpointCache, key)
		return
	}
	if s.renderer.endpointCache[key] == nil {
		s.renderer.endpointCache[key] = &pipeline.Endpoints{Shared: s.env.Flows}
	}
	roles := []string{roleCluster}
	if internal, external := onlyLocal(svc); internal || external {
		roles = append(roles, roleLocal)
	}
	if s.view.Direct.Has(key.Service) {
		roles = append(roles, roleNode, roleDSR)
	}
	endpoints := 0
	for _, slice := range s.view.Slices.Get(key.Service) {
		endpoints += len(slice.Endpoints)
	}
	name := unit.ServicePort.Of(key)
	cookie := unit.CookieOf(name)
	reserve := func(role string, endpoints int) {
		group := s.env.Groups.ID(name, role, cookie)
		for i := range s.renderer.pipeline().Parts(endpoints) {
			s.env.Groups.ID(name, subgroupRole(group, i), cookie)
		}
	}
	for _, role := range roles {
		reserve(role, endpoints)
	}
	if !s.renderer.hasManualEndpoints(key.Service) {
		return
	}
	_, sel := selectEndpoints(s.view, svc, port, key.V6, func(netip.Addr) bool { return false })
	proto := rule.Protocol(port.Protocol)
	cluster := s.renderer.podGroups(key, proto, false, sel.Cluster)
	for _, g := range append(cluster, s.renderer.podGroups(key, proto, true, sel.Local)...) {
		reserve(roleOf(g), len(g.Backends))
	}
}

// realised is called when the node has acknowledged all changes to a Service port's objects. If the port is deleted and
// has no objects left, it frees the port's OpenFlow group IDs.
func (s *Services) realised(key unit.Port) {
	name := unit.ServicePort.Of(key)
	if !s.env.Store.Has(name) && s.renderer.endpointCache[key] == nil {
		s.env.Groups.FreeUnit(name)
	}
	s.env.Groups.Settled(name)
}

// restoreGroups reserves each OpenFlow group ID that a Service flow in a dump of the node uses. The ID is kept for the
// Service port that owns the flow.
func restoreGroups(g *state.Groups, dump []datapath.Object) {
	var ids []uint32
	for _, o := range dump {
		f, ok := o.(*openflow.Flow)
		if !ok || f.Cookie()>>56 != pipeline.CookieService {
			continue
		}
		ids = f.Groups(ids[:0])
		slices.Sort(ids)
		for _, id := range ids {
			g.Keep(id, f.Cookie())
		}
	}
}
