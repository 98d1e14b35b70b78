//go:build linux

package incluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"towtank/agent/boundary"
	"towtank/sim/kube"
)

// syncFromCluster copies Pod addresses, Pod readiness and the statuses that Towtank writes from the real cluster to the
// scenario's simulated Kubernetes. It starts the test traffic program in new Pods, and writes any resulting changes
// back to the real cluster. It returns a description of work that the cluster has not finished yet, or "" if there is
// none.
//
// A Pod that waits for its preStop hooks counts as work only if awaitsHooks is set.
func (t *tank) syncFromCluster(ctx context.Context, awaitsHooks bool) (busy string, err error) {
	pods, err := t.Kube.CoreV1().Pods("").List(ctx, t.runSelector())
	if err != nil {
		return "", err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	waits := func(why string) {
		if busy == "" {
			busy = why
		}
	}
	real := map[string]*corev1.Pod{}
	for i := range pods.Items {
		p := &pods.Items[i]
		key := t.stripRunPrefix(p.Namespace) + "/" + p.Name
		real[key] = p
		if o := t.pushed[(&object{kind: kube.KindPod, namespace: p.Namespace, name: p.Name}).String()]; o == nil {
			waits("Pod " + key + " is still ending")
		}
	}
	t.startPeers(real)
	for _, x := range t.model.List(kube.KindPod) {
		switch p := x.(*corev1.Pod); {
		case t.model.Terminates(p):
			if why := t.finishTermination(p); awaitsHooks {
				waits(why)
			}
		case t.node(p.Spec.NodeName) != nil:
			waits(t.syncPod(ctx, p, real[p.Namespace+"/"+p.Name]))
		}
	}
	for key := range t.pods {
		ns, name, _ := strings.Cut(key, "/")
		if _, err := t.model.Get(kube.KindPod, ns, name); err != nil {
			t.forgetPod(key)
		}
	}
	for _, read := range []func(context.Context) (string, error){t.compareEndpointSlices, t.syncEgresses} {
		why, err := read(ctx)
		if err != nil {
			return "", err
		}
		waits(why)
	}
	if err := errors.Join(t.syncPools(ctx), t.syncServices(ctx)); err != nil {
		return "", err
	}
	t.push() // the model may have reacted, for example by continuing a rolling update
	return busy, nil
}

// finishTermination removes a deleted Pod once the preStop hooks in its manifest would have ended. The real Pod has no
// such hooks, and serves until then (see keepRunning). The result describes the work that is left.
func (t *tank) finishTermination(p *corev1.Pod) (busy string) {
	grace := time.Duration(ptr.Deref(p.DeletionGracePeriodSeconds, 0)) * time.Second
	deletedAt := p.DeletionTimestamp.Add(-grace) // the timestamp marks the end of the grace period
	if time.Since(deletedAt) >= kube.Lingers(p) {
		t.recordProblemLocked(t.model.RemovePod(p.Namespace, p.Name))
	}
	return "Pod " + p.Namespace + "/" + p.Name + " is terminating"
}

// runSelector returns list options that select the objects of this run.
func (t *tank) runSelector() metav1.ListOptions {
	return metav1.ListOptions{LabelSelector: runLabel + "=" + t.run}
}

// startPeers starts the test traffic program (towtank-peer) in each running Pod that does not have it yet, and makes
// the program listen on the Pod's ports. A host-network Pod shares the program that already runs on its node. realPods
// holds the real cluster's Pods, by their namespace/name in the scenario.
func (t *tank) startPeers(realPods map[string]*corev1.Pod) {
	var all sync.WaitGroup
	for key, p := range realPods {
		if p.Status.Phase != corev1.PodRunning || len(p.Status.PodIPs) == 0 || p.DeletionTimestamp != nil {
			continue
		}
		mine := t.podOf(key)
		if mine.uid == string(p.UID) {
			continue
		}
		ns, name, _ := strings.Cut(key, "/")
		x, err := t.model.Get(kube.KindPod, ns, name)
		if err != nil {
			continue // deleted meanwhile
		}
		ports := kube.ServedPorts(x.(*corev1.Pod))
		all.Go(func() {
			var err error
			mine.onNode = nil
			if p.Spec.HostNetwork {
				mine.onNode = t.node(x.(*corev1.Pod).Spec.NodeName)
				mine.peer = mine.onNode.peer
			} else {
				mine.peer, _, err = t.reach.Peer(p.Namespace, p.Name)
			}
			if err == nil {
				err = serve(mine.peer, key, ports)
			}
			if err != nil {
				return // the next poll retries; the Pod may be terminating
			}
			mine.uid = string(p.UID)
			mine.ports = ports
			mine.targetPorts = nil
			mine.ips = addressesOf(p.Status.PodIPs)
		})
	}
	all.Wait()
}

// forgetPod drops the state of a deleted Pod, given by its namespace/name. The test servers of a host-network Pod run
// in a program that is shared with the node, so forgetPod also stops those servers.
func (t *tank) forgetPod(key string) {
	p := t.pods[key]
	delete(t.pods, key)
	if p.onNode != nil {
		t.recordProblemLocked(t.stopPodServers(p))
	}
}

// syncPod synchronises the scenario's simulated Pod x with the real Pod p. The real Pod is nil if the cluster does not
// have it yet. syncPod sets the real Pod's readiness gate as the scenario requires, and copies the real Pod's addresses
// and readiness to the simulated Pod. It returns a description of what the Pod is still waiting for, or "".
func (t *tank) syncPod(ctx context.Context, x, p *corev1.Pod) (busy string) {
	key := x.Namespace + "/" + x.Name
	mine := t.podOf(key)
	switch {
	case p == nil:
		return "Pod " + key + " does not exist yet"
	case mine.uid != string(p.UID):
		return "Pod " + key + " has not started: " + whyNotStarted(p)
	}
	t.followServices(x, mine)
	ready := !mine.notReady
	if open := hasCondition(p, readinessGate); open != ready {
		if err := t.setGate(ctx, p, ready); err != nil && !isNotFound(err) {
			t.recordProblemLocked(fmt.Errorf("pod %s: %w", key, err))
		}
		busy = "Pod " + key + " was told whether it is ready"
	}
	if hasCondition(p, corev1.PodReady) != ready {
		busy = fmt.Sprintf("the kubelet has not written yet that Pod %s is ready=%t", key, ready)
	}
	if !slices.Equal(addressesOf(x.Status.PodIPs), mine.ips) {
		t.recordProblemLocked(t.model.SetPodIPs(x.Namespace, x.Name, mine.ips))
	}
	if busy == "" && hasCondition(x, corev1.PodReady) != ready {
		t.recordProblemLocked(t.model.SetPodReady(x.Namespace, x.Name, ready))
	}
	return busy
}

// followServices makes the Pod x listen on the target ports of its Services, if it declares no ports itself. The
// argument mine is the state of that Pod.
func (t *tank) followServices(x *corev1.Pod, mine *pod) {
	if kube.DeclaresPorts(&x.Spec) || mine.onNode != nil {
		return
	}
	wanted := t.model.TargetedPorts(x)
	wanted = withoutPorts(wanted, kube.DefaultPorts()) // these are always open
	t.recordProblemLocked(stopServing(mine.peer, withoutPorts(mine.targetPorts, wanted)))
	if added := withoutPorts(wanted, mine.targetPorts); len(added) > 0 {
		t.recordProblemLocked(serve(mine.peer, x.Namespace+"/"+x.Name, added))
	}
	mine.targetPorts = wanted
}

// withoutPorts returns the elements of ports that are not in excluded.
func withoutPorts(ports, excluded []kube.PodPort) []kube.PodPort {
	return slices.DeleteFunc(slices.Clone(ports), func(p kube.PodPort) bool { return slices.Contains(excluded, p) })
}

func hasCondition(p *corev1.Pod, typ corev1.PodConditionType) bool {
	return slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == typ && c.Status == corev1.ConditionTrue
	})
}

// setGate sets the readinessGate condition of the real Pod p to the given value. It ignores an update conflict, because
// the next poll retries.
func (t *tank) setGate(ctx context.Context, p *corev1.Pod, open bool) error {
	p = p.DeepCopy()
	list := slices.DeleteFunc(p.Status.Conditions, func(c corev1.PodCondition) bool { return c.Type == readinessGate })
	status := corev1.ConditionFalse
	if open {
		status = corev1.ConditionTrue
	}
	p.Status.Conditions = append(list, corev1.PodCondition{Type: readinessGate, Status: status,
		LastTransitionTime: metav1.Now()})
	_, err := t.Kube.CoreV1().Pods(p.Namespace).UpdateStatus(ctx, p, metav1.UpdateOptions{})
	if apierrors.IsConflict(err) {
		return nil
	}
	return err
}

// compareEndpointSlices compares the ready endpoints in the real cluster's EndpointSlices with those in the scenario's
// simulated Kubernetes. It returns a description of one difference, or "" if the endpoints match.
func (t *tank) compareEndpointSlices(ctx context.Context) (busy string, err error) {
	want := map[string]bool{}
	have := map[string]bool{}
	for _, x := range t.model.List(kube.KindEndpointSlice) {
		addReadyEndpoints(x.(*discoveryv1.EndpointSlice), want)
	}
	for _, x := range t.model.List(kube.KindNamespace) {
		list, err := t.Kube.DiscoveryV1().EndpointSlices(t.run+"-"+x.(*corev1.Namespace).Name).List(ctx,
			metav1.ListOptions{})
		if err != nil {
			return "", err
		}
		for i := range list.Items {
			list.Items[i].Namespace = t.stripRunPrefix(list.Items[i].Namespace)
			addReadyEndpoints(&list.Items[i], have)
		}
	}
	for _, side := range []struct {
		of, in map[string]bool
		what   string
	}{{want, have, "lack"}, {have, want, "still have"}} {
		for e := range side.of {
			if !side.in[e] {
				return fmt.Sprintf("the cluster's EndpointSlices %s %s", side.what, e), nil
			}
		}
	}
	return "", nil
}

// addReadyEndpoints adds one string to the given set for each combination of a ready address and a port in the
// EndpointSlice s. The string has the form "ADDRESS:PORT/PROTOCOL of NAMESPACE/SERVICE".
func addReadyEndpoints(s *discoveryv1.EndpointSlice, into map[string]bool) {
	for _, e := range s.Endpoints {
		if !ptr.Deref(e.Conditions.Ready, true) {
			continue
		}
		for _, p := range s.Ports {
			for _, a := range e.Addresses {
				into[fmt.Sprintf("%s:%d/%s of %s/%s", a, ptr.Deref(p.Port, 0), ptr.Deref(p.Protocol, "TCP"),
					s.Namespace,
					s.Labels[discoveryv1.LabelServiceName])] = true
			}
		}
	}
}

// syncEvents copies new Events about this scenario run's objects from the real cluster to the scenario's simulated
// Kubernetes.
func (t *tank) syncEvents(ctx context.Context) error {
	var errs []error
	spaces := []string{metav1.NamespaceDefault} // holds the Events of cluster-scoped objects
	for _, x := range t.model.List(kube.KindNamespace) {
		spaces = append(spaces, t.run+"-"+x.(*corev1.Namespace).Name)
	}
	for _, ns := range spaces {
		list, err := t.Kube.CoreV1().Events(ns).List(ctx, metav1.ListOptions{})
		if err != nil {
			errs = append(errs, err)
			continue
		}
		for i := range list.Items {
			e := &list.Items[i]
			of := e.InvolvedObject
			if !strings.HasPrefix(of.Namespace+"/"+of.Name, t.run+"-") && !strings.HasPrefix(of.Name, t.run+"-") {
				continue
			}
			ref := boundary.Ref{
				Kind:      of.Kind,
				Namespace: t.stripRunPrefix(of.Namespace),
				Name:      t.stripRunPrefix(of.Name),
			}
			if !kube.Kind(of.Kind).Namespaced() {
				ref.Namespace = ""
			}
			key := e.Namespace + "/" + e.Name
			for n := max(int(e.Count), 1); t.importedEventCounts[key] < n; t.importedEventCounts[key]++ {
				t.model.RecordEvent(e.Source.Component, ref, e.Type, e.Reason, t.stripRunPrefix(e.Message))
			}
		}
	}
	return errors.Join(errs...)
}

// stopServers stops the test servers of the Pod with the given namespace/name, and marks the Pod as not ready. The Pod
// keeps its network.
func (t *tank) stopServers(key string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.podOf(key)
	p.notReady = true
	return t.stopPodServers(p)
}

func (t *tank) stopPodServers(p *pod) error {
	if p.peer == nil {
		return nil
	}
	err := stopServing(p.peer, p.ports)
	if p.onNode != nil && p.onNode.serveErr == nil { // restore the node's own servers
		err = errors.Join(err, serve(p.peer, "node/"+t.scenarioNodeName(p.onNode.name), nil))
	}
	return err
}
