package tracing

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/utils/ptr"

	"towtank/internal/try/model"
	"towtank/internal/try/paths"
	"towtank/lib/spelling"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/dns"
	"towtank/sim/kube"
)

// resolve rewrites the client and the target that the user typed (x.From and x.To) as full simulator addresses, such as
// shop/web-0 for a Pod or svc/shop/db for a Service. It adds missing namespaces, replaces a workload with one of its
// Pods, and resolves the DNS names of Services. IP addresses and full addresses are left unchanged.
func (x *preparation) resolve() error {
	x.From = x.inNamespace(x.From, cmp.Or(x.Namespace, "default"))
	namespace := x.Namespace
	if client, _ := lang.ParseAddress(x.From); namespace == "" && client.Kind == lang.AddrPod {
		namespace = client.Namespace // as in the client's resolv.conf
	}
	namespace = cmp.Or(namespace, "default")

	_, err := netip.ParseAddr(strings.TrimSuffix(x.To, "/"+lang.ProtoICMP))
	if err == nil || strings.HasPrefix(x.To, "[") {
		return nil
	}
	name := x.To
	port := ""
	if before, after, ok := strings.Cut(name, ":"); ok {
		name = before
		port = ":" + after
	} else if before, ok := strings.CutSuffix(name, "/"+lang.ProtoICMP); ok {
		name = before
		port = "/" + lang.ProtoICMP
	}
	if _, err := netip.ParseAddr(name); err == nil {
		return nil
	}
	if strings.Contains(name, "/") || x.isMachine(name) {
		x.To = x.inNamespace(name, namespace) + port
		to, _ := lang.ParseTarget(x.To)
		svc := get[*corev1.Service](x.world, kube.KindService, to.Namespace, to.Name)
		if to.Kind == lang.AddrService && svc != nil {
			x.targetExternalName(svc, port)
		}
		return nil
	}
	svc, host := x.lookUpService(strings.ToLower(name), namespace)
	switch {
	case svc != nil:
		return x.targetService(svc, host, port)
	case x.inNamespace(name, namespace) != name:
		x.To = x.inNamespace(name, namespace) + port
		return nil
	case x.isDomain(name):
		x.domain = dns.Key(name)
		x.To = x.domain + port
		return nil
	case !strings.Contains(name, ".") && x.Namespace == "" && x.plan == nil:
		return nil // in a scenario, treat a single word as the name of an external host
	}
	var known []string
	for _, s := range list[*corev1.Service](x.world, kube.KindService) {
		known = append(known, s.Name+"."+s.Namespace)
	}
	advice := "give an outside host as an IP address"
	if x.plan != nil && strings.Contains(name, ".") {
		advice += ", or end its name with a dot"
	}
	const format = "no Service or Pod has the name %s, seen from namespace %s%s; %s"
	return fmt.Errorf(format, name, namespace, spelling.Hint(name, known), advice)
}

func (x *preparation) isMachine(name string) bool {
	return x.world.External(name) != nil || x.world.Node(name) != nil
}

// inNamespace returns the full form of a client or target name, such as "shop/web-0" for "web-0". The parameter word is
// the name as the user typed it, and namespace is the namespace to add. The name may refer to:
//   - a Pod (NAME or pod/NAME);
//   - a Service (svc/NAME, lb/NAME or nodeport/NODE/NAME);
//   - a workload, such as a Deployment, in which case the result names the workload's first Pod.
//
// Any other name is returned unchanged. A name that matches no object in the namespace may also stay unchanged.
func (x *preparation) inNamespace(word, namespace string) string {
	isPod := func(namespace, name string) bool {
		return get[*corev1.Pod](x.world, kube.KindPod, namespace, name) != nil
	}
	parts := strings.Split(word, "/")
	name := parts[len(parts)-1]
	switch {
	case len(parts) == 1 && x.isMachine(word), len(parts) == 2 && isPod(parts[0], name):
		return word
	case len(parts) == 2 && x.podOfWorkload(parts[0], name) != "":
		return x.podOfWorkload(parts[0], name)
	case len(parts) == 1 && !isPod(namespace, name) && x.podOfWorkload(namespace, name) != "":
		return x.podOfWorkload(namespace, name)
	case len(parts) == 1 && isPod(namespace, name), len(parts) == 2 && parts[0] == "pod":
		return namespace + "/" + name
	case len(parts) == 1 && x.Namespace != "" && word == x.From && !strings.ContainsAny(word, ".:"):
		return namespace + "/" + name // the trace reports that there is no such Pod
	case len(parts) == 2 && (parts[0] == "svc" || parts[0] == "lb"), len(parts) == 3 && parts[0] == "nodeport":
		if get[*corev1.Service](x.world, kube.KindService, namespace, name) != nil || x.Namespace != "" {
			return strings.Join(slices.Insert(parts, len(parts)-1, namespace), "/")
		}
	}
	return word
}

// podOfWorkload returns the "namespace/name" of the first simulated Pod of a workload, such as a Deployment. The
// parameters namespace and name identify the workload, as the command "towtank try" prints it. The result is "" if
// there is no such Pod, or if x.plan is nil.
func (x *preparation) podOfWorkload(namespace, name string) string {
	if x.plan == nil {
		return ""
	}
	for _, pod := range list[*corev1.Pod](x.world, kube.KindPod) {
		id := (&model.Pod{Pod: pod, Key: model.Key(pod)}).Object()
		if strings.HasSuffix(cmp.Or(x.plan.InputIDs[id], id), " "+namespace+"/"+name) {
			return model.Key(pod)
		}
	}
	return ""
}

// lookUpService returns the Service that a DNS name refers to for a Pod in the given namespace, or nil. If the name
// refers to one endpoint of a headless Service, the second result is the endpoint's hostname. lookUpService tries the
// suffixes in the order of a Pod's DNS search list, and accepts any cluster domain after "svc".
func (x *preparation) lookUpService(name, namespace string) (svc *corev1.Service, host string) {
	parts := strings.Split(strings.TrimSuffix(name, "."), ".")
	candidates := [][]string{append(slices.Clone(parts), namespace), parts}
	for i := 2; i <= 3 && i < len(parts); i++ {
		if parts[i] == "svc" {
			candidates = append(candidates, parts[:i])
		}
	}
	for _, c := range candidates {
		if len(c) != 2 && len(c) != 3 {
			continue
		}
		svc := get[*corev1.Service](x.world, kube.KindService, c[len(c)-1], c[len(c)-2])
		if svc != nil && len(c) == 2 {
			return svc, ""
		}
		if svc != nil && svc.Spec.ClusterIP == corev1.ClusterIPNone {
			return svc, c[0]
		}
	}
	return nil, ""
}

// targetExternalName handles an ExternalName Service that points to a host outside the cluster. For such a Service, it
// makes the Service's full DNS name the target of the trace, and returns true. It uses that name because policy rules
// with domainNames match the Service's name, not the external host's.
//
// It returns false for any other Service, and if the cluster comes from a scenario file.
func (x *preparation) targetExternalName(svc *corev1.Service, port string) bool {
	if svc.Spec.Type != corev1.ServiceTypeExternalName || x.plan == nil {
		return false
	}
	x.domain = paths.AliasName(x.live, x.plan, svc)
	if x.domain == "" {
		return false
	}
	if ports := svc.Spec.Ports; port == "" && len(ports) == 1 {
		port = fmt.Sprintf(":%d/%s", ports[0].Port, strings.ToLower(string(ports[0].Protocol)))
	}
	x.To = x.domain + port
	x.note("Service %s/%s is an alias of %s. Rules with domainNames see the name %s.", svc.Namespace, svc.Name,
		svc.Spec.ExternalName, x.domain)
	return true
}

// targetService sets the target of the trace, x.To, to the address that cluster DNS returns for the Service svc. That
// is the ClusterIP or, for a headless Service, one ready endpoint. If the parameter host is not "", that endpoint must
// have this hostname. The parameter port is the suffix of the user's target, such as ":80", or "".
//
// For an ExternalName Service, targetService returns an error unless the external name is outside the cluster and
// targetExternalName accepts it.
func (x *preparation) targetService(svc *corev1.Service, host, port string) error {
	id := svc.Namespace + "/" + svc.Name
	if x.targetExternalName(svc, port) {
		return nil
	}
	if svc.Spec.Type == corev1.ServiceTypeExternalName {
		return fmt.Errorf("the name of Service %s is an alias of %s: trace that Service, or an IP address", id,
			svc.Spec.ExternalName)
	}
	if svc.Spec.ClusterIP != corev1.ClusterIPNone {
		x.To = "svc/" + id + port
		return nil
	}
	var targets []string
	ports := map[string]string{}
	for _, s := range slicesOf(x.world, svc) {
		for _, e := range s.Endpoints {
			if !ptr.Deref(e.Conditions.Ready, true) || (host != "" && ptr.Deref(e.Hostname, "") != host) {
				continue
			}
			target := "[" + e.Addresses[0] + "]"
			if e.TargetRef != nil && e.TargetRef.Kind == "Pod" {
				target = svc.Namespace + "/" + e.TargetRef.Name
			}
			targets = append(targets, target)
			if len(s.Ports) == 1 && s.Ports[0].Port != nil {
				proto := strings.ToLower(string(ptr.Deref(s.Ports[0].Protocol, corev1.ProtocolTCP)))
				ports[target] = fmt.Sprintf(":%d/%s", *s.Ports[0].Port, proto)
			}
		}
	}
	slices.Sort(targets)
	targets = slices.Compact(targets)
	switch {
	case len(targets) == 0 && host != "":
		return fmt.Errorf("headless Service %s has no ready endpoint with the hostname %s", id, host)
	case len(targets) == 0:
		return fmt.Errorf("headless Service %s has no ready endpoint, so its name does not resolve", id)
	case port == "" && ports[targets[0]] == "":
		return fmt.Errorf("headless Service %s has %d ports: add :PORT", id, len(svc.Spec.Ports))
	case len(targets) > 1:
		x.note("headless Service %s resolves to %d endpoints; only %s is traced", id, len(targets), targets[0])
	}
	x.To = targets[0] + cmp.Or(port, ports[targets[0]])
	return nil
}

// slicesOf returns the IPv4 and IPv6 EndpointSlices of the Service svc in the simulated cluster w. It omits slices of
// the address type FQDN.
func slicesOf(w *sim.World, svc *corev1.Service) []*discoveryv1.EndpointSlice {
	all := list[*discoveryv1.EndpointSlice](w, kube.KindEndpointSlice)
	return slices.DeleteFunc(all, func(s *discoveryv1.EndpointSlice) bool {
		return s.Namespace != svc.Namespace || s.Labels[discoveryv1.LabelServiceName] != svc.Name ||
			s.AddressType == discoveryv1.AddressTypeFQDN
	})
}
