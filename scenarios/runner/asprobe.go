package runner

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// asProbe returns a step that opens the connection f, which an invariant has tried. The step names the Pod, Service or
// host that has the dialled address, because the address may be another one in a smaller scenario. ok is false if the
// language cannot express the connection.
func (s simulator) asProbe(f sim.Flow) (probe lang.Probe, ok bool) {
	protocols := map[uint8]string{
		packet.ProtoTCP: lang.ProtoTCP, packet.ProtoUDP: lang.ProtoUDP, packet.ProtoSCTP: lang.ProtoSCTP,
	}
	if f.From == nil || !f.To.IsValid() || f.HTTP || protocols[f.Proto] == "" {
		return probe, false
	}
	from, err := lang.ParseAddress(f.From.Name)
	if err != nil {
		return probe, false
	}
	probe.From = from
	probe.To = lang.Target{Address: s.ownerOf(f), Port: f.Port, Proto: protocols[f.Proto]}
	if f.To.Is6() && probe.To.Kind != lang.AddrIP {
		probe.Flow.Family = "v6"
	}
	if f.Next != nil {
		probe.Flow.Next = lang.NodeRef{Name: f.Next.Name()}
	}
	return probe, true
}

// ownerOf returns an address expression for the destination of f.
func (s simulator) ownerOf(f sim.Flow) lang.Address {
	if namespace, name, isPod := strings.Cut(s.checker.Cluster.PodAt(f.To), "/"); isPod {
		return lang.Address{Kind: lang.AddrPod, Namespace: namespace, Name: name}
	}
	if x := s.checker.Cluster.ExternalAt(f.To); x != nil {
		return lang.Address{Kind: lang.AddrExternal, Name: x.Name()}
	}
	for _, o := range s.Kube.List(kube.KindService) {
		if svc := o.(*corev1.Service); slices.Contains(svc.Spec.ClusterIPs, f.To.String()) {
			return lang.Address{Kind: lang.AddrService, Namespace: svc.Namespace, Name: svc.Name}
		}
	}
	return lang.Address{Kind: lang.AddrIP, IP: f.To}
}
