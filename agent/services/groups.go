package services

import (
	"fmt"
	"slices"

	"towtank/agent/internal/state"
	"towtank/agent/pipeline"
	"towtank/agent/tables"
	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/internal/plugin/unit"
)

// What a Service port has groups for: all endpoints, those of this node for a Local policy, and for direct server
// return those that answer for another node, and the choice of a node.
const (
	roleCluster = "cluster"
	roleLocal   = "local"
	roleNode    = "node"
	roleDSR     = "dsr"
)

// partOf is the role of a part of a group, see pipeline.Parts.
func partOf(group uint32, i int) string { return fmt.Sprintf("%d/%d", group, i) }

// allocate gives a Service port the ids of the groups that it may need. It keeps them until it is gone.
func (s *Services) allocate(key unit.Port) {
	svc, _ := find(s.view, key)
	if svc == nil {
		delete(s.renderer.made, key)
		return
	}
	if s.renderer.made[key] == nil {
		s.renderer.made[key] = &pipeline.Endpoints{Shared: state.Of(s.env).Flows}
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
	for _, role := range roles {
		group := s.env.Groups.ID(name, role, cookie)
		for i := range s.renderer.pipeline().Parts(endpoints) {
			s.env.Groups.ID(name, partOf(group, i), cookie)
		}
	}
}

// realised gives the ids of a port back that is gone.
func (s *Services) realised(key unit.Port) {
	name := unit.ServicePort.Of(key)
	if !s.env.Store.Has(name) && s.renderer.made[key] == nil {
		s.env.Groups.FreeUnit(name)
	}
	s.env.Groups.Settled(name)
}

// keepGroups reserves the group ids that flows in a dump use for the owners of those flows.
func keepGroups(g *tables.Groups, dump []datapath.Object) {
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
