//go:build linux

package incluster

import (
	"context"
	"encoding/json"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/serviceip"
	"towtank/sim/kube"
)

// syncEgresses copies the allocated IPs and the statuses of Egresses from the real cluster to the scenario's simulated
// Kubernetes. It returns a message about an Egress that the cluster has not yet processed or deleted, or "" if there is
// no such Egress.
func (t *tank) syncEgresses(ctx context.Context) (busy string, err error) {
	if len(t.model.List(kube.KindEgress))+len(t.model.List(kube.KindExternalIPPool)) == 0 {
		return "", nil
	}
	list, err := t.CRD.Egresses().List(ctx, t.runSelector())
	if err != nil {
		return "", err
	}
	for i := range list.Items {
		real := &list.Items[i]
		x, err := t.model.Get(kube.KindEgress, "", t.stripRunPrefix(real.Name))
		if err != nil {
			busy = "Egress " + t.stripRunPrefix(real.Name) + " is still there"
			continue
		}
		e := x.DeepCopyObject().(*v1beta1.Egress)
		e.Spec.EgressIP = real.Spec.EgressIP
		e.Spec.EgressIPs = real.Spec.EgressIPs
		real.Status.DeepCopyInto(&e.Status)
		e.Status.EgressNode = t.scenarioNodeName(e.Status.EgressNode)
		if len(e.Status.Conditions) == 0 && slices.ContainsFunc(e.Spec.Addresses(), awaitsAllocation) {
			busy = "the controller has not looked at Egress " + e.Name
		}
		t.readBack(kube.KindEgress, e)
	}
	return busy, nil
}

// awaitsAllocation reports whether an Egress address names a pool, but has not been given an IP from that pool yet.
func awaitsAllocation(a v1beta1.EgressAddress) bool { return a.Pool != "" && a.IP == "" }

// readBack stores the object o in the scenario's simulated Kubernetes. The object has data from the real cluster.
// readBack also marks the object as already written, so that push does not send the same data back to the real cluster.
func (t *tank) readBack(kind kube.Kind, o runtime.Object) {
	o.(metav1.Object).SetResourceVersion("")
	_, err := t.model.Update(o)
	if err == nil {
		_, err = t.model.UpdateStatus(o)
	}
	t.recordProblemLocked(err)
	now, err := t.model.Get(kind, o.(metav1.Object).GetNamespace(), o.(metav1.Object).GetName())
	if err != nil {
		return
	}
	if w, err := t.desiredObject(kind, now); err == nil && t.pushed[w.String()] != nil {
		t.pushed[w.String()] = w
	}
}

// syncServices copies the statuses of the Services that have their address from an ExternalIPPool. The scenario writes
// the statuses of all other Services itself.
func (t *tank) syncServices(ctx context.Context) error {
	list, err := t.Kube.CoreV1().Services("").List(ctx, t.runSelector())
	if err != nil {
		return err
	}
	for _, realService := range list.Items {
		stored, err := t.model.Get(kube.KindService, t.stripRunPrefix(realService.Namespace), realService.Name)
		if err != nil {
			continue // the scenario has deleted it
		}
		svc := stored.DeepCopyObject().(*corev1.Service)
		if serviceip.Egress(svc, serviceip.Controller) == nil {
			continue
		}
		svc.Status = realService.Status
		if held := serviceip.Egress(svc, serviceip.Agent); held != nil && held.Status.EgressNode != "" {
			svc.Status.LoadBalancer.Ingress[0].Hostname = serviceip.Hostname(t.scenarioNodeName(held.Status.EgressNode))
		}
		t.readBack(kube.KindService, svc)
	}
	return nil
}

// syncPools copies the statuses of ExternalIPPools and IPPools from the real cluster to the scenario's simulated
// Kubernetes.
func (t *tank) syncPools(ctx context.Context) error {
	for _, kind := range []kube.Kind{kube.KindExternalIPPool, kube.KindIPPool} {
		if len(t.model.List(kind)) == 0 {
			continue
		}
		pools, err := t.Dynamic.Resource(t.resourceOf(kind)).List(ctx, t.runSelector())
		if err != nil {
			return err
		}
		for _, realPool := range pools.Items {
			stored, err := t.model.Get(kind, "", t.stripRunPrefix(realPool.GetName()))
			if err != nil {
				continue // the scenario has deleted it
			}
			pool := stored.DeepCopyObject()
			if err := t.setPoolStatus(pool, realPool.Object["status"]); err != nil {
				return err
			}
			t.readBack(kind, pool)
		}
	}
	return nil
}

// setPoolStatus replaces the status of the scenario's pool with that of a real pool. The owners of the addresses get
// the names that the scenario uses.
func (t *tank) setPoolStatus(pool runtime.Object, realStatus any) error {
	data, err := json.Marshal(realStatus)
	if err != nil {
		return err
	}
	data = []byte(t.stripRunPrefix(string(data)))
	switch pool := pool.(type) {
	case *v1beta1.ExternalIPPool:
		pool.Status = v1beta1.ExternalIPPoolStatus{}
		err = json.Unmarshal(data, &pool.Status)
	case *v1beta1.IPPool:
		pool.Status = v1beta1.IPPoolStatus{}
		err = json.Unmarshal(data, &pool.Status)
	}
	return err
}
