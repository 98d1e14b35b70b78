// Package pools gives Egresses, and Services of type LoadBalancer, their addresses from ExternalIPPools. It is a process
// of its own, with the same kind of loop as the agent: events in, writes out, no goroutine and no clock of its own.
package pools

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/klog/v2"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/serviceip"
)

// Seams is everything that the controller has effects on.
type Seams struct {
	Cluster boundary.Cluster
	Clock   boundary.Clock
	Post    func(f func())
	Log     klog.Logger
}

// Controller allocates. What an Egress has in spec.egressIP is its allocation; the controller has no
// other store. Nothing is given before all Egresses and pools that exist are known. A Service is an Egress, too, see
// agent/serviceip.
type Controller struct {
	s        Seams
	egresses map[string]*v1beta1.Egress
	pools    map[string]*v1beta1.ExternalIPPool
	synced   map[string]bool
	network  *network
	look     bool // whether pools overlap with the network has to be found out again
	turns    *boundary.Turns
	writes   map[string]*write
	given    map[string][]string // addresses given or confirmed, by Egress; the condition says it later, if at all
	told     map[string]string   // last message of the condition, by Egress
	refusals map[string]string   // last message of what the API refused, by Egress
	overlaps map[string]string   // what was told of addresses in a pool that are the cluster's own, by pool
}

// write is what is under way for one object.
type write struct {
	flight bool
	delay  time.Duration
	tries  int
	// latest is the newest version that an answer brought; the watch may be behind it.
	latest runtime.Object
	// sent is what is being written. Its addresses are given already: nobody else gets them meanwhile.
	sent runtime.Object
}

const (
	conflictTries = 5
)

// New returns a controller.
func New(s Seams) *Controller {
	s.Cluster = serviceip.Cluster{Cluster: s.Cluster, By: serviceip.Controller}
	c := &Controller{
		s: s, egresses: map[string]*v1beta1.Egress{},
		pools: map[string]*v1beta1.ExternalIPPool{}, synced: map[string]bool{},
		network: newNetwork(), overlaps: map[string]string{},
		writes: map[string]*write{}, given: map[string][]string{}, told: map[string]string{},
		refusals: map[string]string{},
	}
	c.turns = boundary.NewTurns(s.Post, c.turn)
	return c
}

// Stop ends the controller.
func (c *Controller) Stop() { c.turns.Stop() }

// Handle takes one event.
func (c *Controller) Handle(ev any) {
	switch e := ev.(type) {
	case boundary.ObjectEvent:
		switch e.Kind {
		case boundary.KindEgress:
			before := c.egress(e.Key)
			eg, _ := e.Object.(*v1beta1.Egress)
			c.egressChanged(e.Key, eg)
			if sameClaim(before, c.egress(e.Key)) {
				return // most changes are what was written here, or by the node that has the address
			}
		case boundary.KindService:
			svc, _ := e.Object.(*corev1.Service)
			c.network.handle(e)
			c.egressChanged(e.Key, serviceip.Egress(svc, serviceip.Controller))
		case boundary.KindExternalIPPool:
			c.look = true
			if p, ok := e.Object.(*v1beta1.ExternalIPPool); ok {
				c.pools[e.Key] = p
			} else {
				delete(c.pools, e.Key)
				delete(c.overlaps, e.Key)
				delete(c.writes, "pool/"+e.Key)
			}
		case boundary.KindNode:
			if !c.network.handle(e) {
				return // Nodes say all the time that they are there
			}
			c.look = true
		}
	case boundary.SyncedEvent:
		c.synced[e.Kind] = true
	}
	c.turns.Wake()
}

// sameClaim reports whether an Egress asks for what it asked for before, and has what it had.
func sameClaim(a, b *v1beta1.Egress) bool {
	return a != nil && b != nil && a.UID == b.UID && condition(a) == condition(b) && reflect.DeepEqual(a.Spec, b.Spec)
}

func (c *Controller) egressChanged(name string, eg *v1beta1.Egress) {
	if eg != nil {
		c.egresses[name] = eg
		return
	}
	delete(c.egresses, name)
	delete(c.writes, "egress/"+name)
	delete(c.given, name)
	delete(c.told, name)
	delete(c.refusals, name)
}

// Ready reports whether all Egresses, Services, pools and Nodes that there were at the start are known.
func (c *Controller) Ready() bool {
	return c.synced[boundary.KindEgress] && c.synced[boundary.KindExternalIPPool] && c.synced[boundary.KindService] &&
		c.synced[boundary.KindNode]
}

// Writing returns the objects for which a write is under way or waits to be tried again, sorted, as
// egress/NAME and pool/NAME.
func (c *Controller) Writing() []string {
	var out []string
	for _, key := range slices.Sorted(maps.Keys(c.writes)) {
		if c.writes[key].flight {
			out = append(out, key)
		}
	}
	return out
}

// Idle reports whether there is nothing left to do for what was heard.
func (c *Controller) Idle() bool { return c.Ready() && !c.turns.Due() && len(c.Writing()) == 0 }

// egress returns the newest known version of an Egress: if one is being written, that.
func (c *Controller) egress(name string) *v1beta1.Egress {
	eg := c.egresses[name]
	if eg == nil {
		return nil
	}
	if w := c.writes["egress/"+name]; w != nil {
		if sent, ok := w.sent.(*v1beta1.Egress); ok && w.flight && sent.UID == eg.UID &&
			!newer(eg.ResourceVersion, sent.ResourceVersion) {
			return sent
		}
		if l, ok := w.latest.(*v1beta1.Egress); ok && l.UID == eg.UID && newer(l.ResourceVersion, eg.ResourceVersion) {
			return l
		}
	}
	return eg
}

func newer(a, b string) bool { return len(a) > len(b) || (len(a) == len(b) && a > b) }

// turn computes every allocation from what there is, the oldest Egress first, and writes what differs.
// It starts from nothing each time, so that events which came as one lead where each alone had led.
func (c *Controller) turn() {
	if !c.Ready() {
		return
	}
	pools := map[string]*pool{}
	broken := map[string]error{}
	//determinism:ignore each pool is read by itself
	for name, p := range c.pools {
		pl, err := readPool(p)
		if err != nil {
			broken[name] = err
			continue
		}
		pools[name] = pl
	}
	var list []*claim
	families := c.network.families()
	for _, name := range slices.Sorted(maps.Keys(c.egresses)) {
		eg := c.egress(name)
		switch want := eg.Spec.Addresses(); {
		case slices.ContainsFunc(want, fromPool):
			list = append(list, c.claim(eg, want, families))
		case serviceip.IsService(eg):
			c.release(eg)
		}
	}
	slices.SortFunc(list, func(a, b *claim) int {
		return cmp.Or(a.eg.CreationTimestamp.Time.Compare(b.eg.CreationTimestamp.Time), cmp.Compare(a.eg.Name, b.eg.Name))
	})
	used := map[netip.Addr]user{}
	// Who asks for an address does not take it from one that has it, however young that is.
	for _, had := range []bool{true, false} {
		for _, k := range list {
			c.keep(k, had, pools, used)
		}
	}
	for _, k := range list {
		c.give(k, pools, broken, used)
		c.given[k.eg.Name] = k.has
		c.answer(k)
	}
	count := map[string]int{}
	for _, u := range used {
		count[u.pool]++
	}
	for _, name := range slices.Sorted(maps.Keys(c.pools)) {
		if pools[name] != nil {
			if c.look {
				c.overlap(name, pools[name])
			}
			c.usage(c.pools[name], pools[name], count[name])
		}
	}
	c.look = false
}

func fromPool(a v1beta1.EgressAddress) bool { return a.Pool != "" }

// claim is what an Egress is to have from pools.
type claim struct {
	eg       *v1beta1.Egress
	want     []v1beta1.EgressAddress // with what was given
	wrong    []string                // why some have no address, or a wrong one
	moved    bool                    // want has other addresses than the Egress
	families []bool                  // those that the addresses can be of, see network.families
	dual     bool                    // it is for a Service of both families
	given    []string                // see Controller.given
	known    bool                    // the controller looked at the Egress before
	has      []string                // what is given now
}

// claim returns what an Egress is to have, where Pods have addresses of some families.
func (c *Controller) claim(eg *v1beta1.Egress, want []v1beta1.EgressAddress, families []bool) *claim {
	k := &claim{eg: eg, want: want, families: families}
	k.given, k.known = c.given[eg.Name]
	if svc := c.network.Services[eg.Name]; serviceip.IsService(eg) && svc != nil && len(svc.Spec.IPFamilies) > 0 {
		k.dual = len(svc.Spec.IPFamilies) > 1
		k.families = slices.DeleteFunc([]bool{false, true}, func(v6 bool) bool {
			return !slices.Contains(svc.Spec.IPFamilies, ipFamily(v6))
		})
	}
	return k
}

func ipFamily(v6 bool) corev1.IPFamily {
	if v6 {
		return corev1.IPv6Protocol
	}
	return corev1.IPv4Protocol
}

// only says why an address of the other family is of no use.
func (k *claim) only() string {
	who := "Pods have"
	if serviceip.IsService(k.eg) {
		who = "the Service has"
	}
	return who + " " + string(ipFamily(k.families[0])) + " addresses only"
}

// user says what an address is used for.
type user struct{ egress, pool string }

func (k *claim) set(i int, ip string) { k.want[i].IP, k.moved = ip, true }

func (k *claim) fail(format string, args ...any) {
	k.wrong = append(k.wrong, fmt.Sprintf(format, args...))
}

// was reports whether the controller gave or confirmed an address before. It knows what it did itself. Of the time
// before its start the condition tells: it names the address, or has problems of other addresses only. A user may have
// written another address into the Egress since.
func (k *claim) was(a v1beta1.EgressAddress) bool {
	last := condition(k.eg)
	return slices.Contains(k.given, a.IP) ||
		last.Status == corev1.ConditionTrue && strings.Contains(last.Message, allocation(a)) ||
		last.Status == corev1.ConditionFalse && !k.known && len(k.want) > 1 &&
			!strings.Contains(last.Message, field(k.eg, a)+" ")
}

// allocation is how the condition names an address that is given.
func allocation(a v1beta1.EgressAddress) string { return "address " + a.IP + " of pool " }

// keep takes the addresses that an Egress had and may keep, or those that its user asks for, and says what is wrong with
// them.
func (c *Controller) keep(k *claim, had bool, pools map[string]*pool, used map[netip.Addr]user) {
	for i, a := range k.want {
		was := k.was(a)
		if a.Pool == "" || a.IP == "" || was != had {
			continue
		}
		ip, err := boundary.ParseAddr(a.IP)
		p := pools[a.Pool]
		o, taken := used[ip]
		own := c.network.owner(ip, was)
		fits := slices.Contains(k.families, ip.Is6())
		switch {
		case err != nil:
			k.fail("%s %q is not an IP address", field(k.eg, a), a.IP)
		case (p == nil || !p.contains(ip)) && was:
			k.set(i, "") // the pool it came from is gone, or is another one now: the address goes with it
		case (own != "" || !fits) && was:
			k.set(i, "") // a Node, Pod network or Service came to it: the Egress gets another one
		case p == nil:
			// It may be heard of later: the address that a user asked for is kept for it.
			k.fail("%s %s: pool %s does not exist", field(k.eg, a), ip, a.Pool)
		case !p.contains(ip):
			k.fail("%s %s is not in pool %s", field(k.eg, a), ip, a.Pool)
		case own != "":
			k.fail("%s %s is %s", field(k.eg, a), ip, own)
		case !fits:
			k.fail("%s %s is not used: %s", field(k.eg, a), ip, k.only())
		case taken && (o.pool != a.Pool || !c.shares(o.egress) || !c.shares(k.eg.Name)):
			k.fail("%s %s is used by %s", field(k.eg, a), ip, c.title(o.egress))
		default:
			if !taken {
				used[ip] = user{k.eg.Name, a.Pool}
			}
			was = true
		}
		if was && (k.want[i].IP != "" || !serviceip.IsService(k.eg)) { // a Service goes on asking for what was taken from it
			k.has = append(k.has, a.IP)
		}
	}
}

// sharedAnnotation lets Services have one address, if each of them has it with "true"; the name is Antrea's.
const sharedAnnotation = "service.antrea.io/allow-shared-load-balancer-ip"

// shares reports whether an Egress stands for a Service that lets others have its address, too.
func (c *Controller) shares(egress string) bool {
	svc := c.network.Services[egress]
	return svc != nil && svc.Annotations[sharedAnnotation] == "true"
}

// give fills in the addresses that are missing.
func (c *Controller) give(k *claim, pools map[string]*pool, broken map[string]error, used map[netip.Addr]user) {
	for i, a := range k.want {
		if a.Pool == "" || a.IP != "" {
			continue
		}
		p := pools[a.Pool]
		if err := broken[a.Pool]; err != nil {
			k.fail("pool %s: %v", a.Pool, err)
		} else if p == nil {
			k.fail("pool %s does not exist", a.Pool)
		} else if !p.has(k.families) && len(p.spans) > 0 {
			k.fail("pool %s has no %s address: %s", a.Pool, ipFamily(k.families[0]), k.only())
		} else if ip, own := p.firstFree(k.families, used, c.network); !ip.IsValid() {
			k.fail("pool %s has no free address%s", a.Pool, own)
		} else {
			used[ip] = user{k.eg.Name, a.Pool}
			k.set(i, ip.String())
			k.has = append(k.has, ip.String())
		}
	}
}

// answer writes the addresses if they changed, and else the condition. A Service has both in its status.
func (c *Controller) answer(k *claim) {
	if w := c.writes["egress/"+k.eg.Name]; w != nil && w.flight {
		return // the turn after that looks at it again
	}
	var has []string
	ips := make([]string, len(k.want))
	for i, a := range k.want {
		ips[i] = a.IP
		if a.Pool != "" {
			has = append(has, allocation(a)+a.Pool)
		}
	}
	eg := k.eg
	if k.moved {
		eg = eg.DeepCopy()
		eg.Spec.SetIPs(ips)
		if !serviceip.IsService(eg) {
			c.send("egress/"+eg.Name, boundary.KindEgress, eg.Name, eg, c.s.Cluster.Update)
			return
		}
		eg.Status.EgressNode, eg.Status.EgressIP = "", "" // which had the address before
	}
	if len(k.wrong) > 0 {
		c.report(eg, corev1.ConditionFalse, v1beta1.ReasonAllocationError, strings.Join(k.wrong, "; "))
		return
	}
	message := strings.Join(has, " and ")
	if k.dual {
		message += ", and none of " + string(ipFamily(!strings.Contains(ips[0], ":"))) +
			": a Service gets one address from a pool"
	}
	if k.moved {
		// Somebody else may have taken the address from the status, and left the condition: both are written anew.
		eg.Status.Conditions = slices.DeleteFunc(eg.Status.Conditions, isAllocation)
	}
	c.report(eg, corev1.ConditionTrue, v1beta1.ReasonAllocated, message)
}

// release takes from a Service what it was given, and is not to have any more.
func (c *Controller) release(eg *v1beta1.Egress) {
	next := eg.DeepCopy()
	next.Spec.EgressIP, next.Status.Conditions = "", nil
	c.send("egress/"+eg.Name, boundary.KindEgress, eg.Name, next, c.s.Cluster.UpdateStatus)
}

// field names what a user asks for an address with.
func field(eg *v1beta1.Egress, a v1beta1.EgressAddress) string {
	if serviceip.IsService(eg) {
		return "spec.loadBalancerIP"
	}
	return "spec." + a.IPField
}

// title names the object that an Egress is, or stands for.
func (c *Controller) title(egress string) string {
	if eg := c.egresses[egress]; eg != nil && serviceip.IsService(eg) {
		return "Service " + egress
	}
	return "Egress " + egress
}

func isAllocation(k v1beta1.EgressCondition) bool { return k.Type == v1beta1.IPAllocated }

func condition(eg *v1beta1.Egress) v1beta1.EgressCondition {
	if i := slices.IndexFunc(eg.Status.Conditions, isAllocation); i >= 0 {
		return eg.Status.Conditions[i]
	}
	return v1beta1.EgressCondition{}
}

func allocated(eg *v1beta1.Egress) bool { return condition(eg).Status == corev1.ConditionTrue }

// report writes the condition IPAllocated, and an Event if something is wrong.
func (c *Controller) report(eg *v1beta1.Egress, status corev1.ConditionStatus, reason, message string) {
	if status == corev1.ConditionFalse && c.told[eg.Name] != message {
		c.s.Cluster.Record(boundary.Ref{Kind: "Egress", Name: eg.Name}, "Warning", reason, message)
	}
	c.told[eg.Name] = message
	cur := condition(eg)
	if cur.Status == status && cur.Reason == reason && cur.Message == message {
		return
	}
	next := eg.DeepCopy()
	k := v1beta1.EgressCondition{
		Type: v1beta1.IPAllocated, Status: status, Reason: reason, Message: message,
		LastTransitionTime: metav1.NewTime(c.s.Clock.Now()),
	}
	if i := slices.IndexFunc(next.Status.Conditions, isAllocation); i >= 0 {
		next.Status.Conditions[i] = k
	} else {
		next.Status.Conditions = append(next.Status.Conditions, k)
	}
	c.send("egress/"+eg.Name, boundary.KindEgress, eg.Name, next, c.s.Cluster.UpdateStatus)
}

// overlap says, once, that a pool has addresses that are the cluster's own.
func (c *Controller) overlap(name string, p *pool) {
	found := c.network.overlap(p)
	if found != "" && c.overlaps[name] != found {
		c.s.Cluster.Record(boundary.Ref{Kind: boundary.KindExternalIPPool, Name: name}, "Warning", "AddressesInUse",
			"spec.ipRanges has addresses of the cluster itself, which are never given: "+found)
	}
	c.overlaps[name] = found
}

// usage writes the numbers of a pool, of which n addresses are used.
func (c *Controller) usage(p *v1beta1.ExternalIPPool, pl *pool, n int) {
	if w := c.writes["pool/"+p.Name]; w != nil {
		if l, ok := w.latest.(*v1beta1.ExternalIPPool); ok && l.UID == p.UID &&
			newer(l.ResourceVersion, p.ResourceVersion) {
			p = l
		}
	}
	total := int(pl.total())
	if p.Status.Usage.Total == total && p.Status.Usage.Used == n {
		return
	}
	next := p.DeepCopy()
	next.Status.Usage.Total, next.Status.Usage.Used = total, n
	c.send("pool/"+p.Name, boundary.KindExternalIPPool, p.Name, next, c.s.Cluster.UpdateStatus)
}

// send writes, one at a time per object; the turn after the answer looks at it again.
func (c *Controller) send(key, kind, name string, o runtime.Object,
	put func(runtime.Object, func(runtime.Object, error))) {

	w := c.writes[key]
	if w == nil {
		w = &write{}
		c.writes[key] = w
	}
	if w.flight {
		return
	}
	w.flight, w.sent = true, o.DeepCopyObject() // the client writes into what it sends
	put(o, func(o runtime.Object, err error) {
		w.flight = false
		switch {
		case err == nil:
			w.latest, w.tries, w.delay = o, 0, 0
			if kind == boundary.KindEgress {
				delete(c.refusals, name)
			}
			c.turns.Wake()
		case apierrors.IsNotFound(err): // the watch is behind, and another of the same name may be there already
			c.later(w, err)
		case apierrors.IsConflict(err) && w.tries < conflictTries:
			w.tries++
			w.flight = true
			c.s.Cluster.Get(kind, "", name, func(o runtime.Object, err error) {
				w.flight = false
				if err == nil {
					w.latest = o
					c.turns.Wake()
					return
				}
				c.later(w, err)
			})
		default:
			c.s.Log.Error(err, "Writing failed", "object", key)
			if kind == boundary.KindEgress && (apierrors.IsInvalid(err) || apierrors.IsForbidden(err)) {
				c.refused(name, err)
			}
			c.later(w, err)
		}
	})
}

// refused tells people, once, that the API does not take what is to be written of an Egress. It is tried again later:
// what it is refused for may be changed elsewhere.
func (c *Controller) refused(egress string, err error) {
	message := "the API refuses the allocation: " + err.Error()
	if c.refusals[egress] == message {
		return
	}
	c.refusals[egress] = message
	c.s.Cluster.Record(boundary.Ref{Kind: "Egress", Name: egress}, "Warning", v1beta1.ReasonAllocationError, message)
}

func (c *Controller) later(w *write, err error) {
	w.tries = 0
	w.delay = boundary.Backoff(w.delay, err)
	w.flight = true
	c.s.Clock.AfterFunc(w.delay, boundary.Work, func() {
		w.flight = false
		c.turns.Wake()
	})
}
