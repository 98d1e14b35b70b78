package sim

import (
	"errors"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/sim/effects"
	"towtank/sim/kube"
)

// clusterSeam implements boundary.Cluster on the simulated API server, for one run of an agent or of the controller.
type clusterSeam struct{ p *proc }

var errNoAPI = errors.New("the API server cannot be reached")

func (c clusterSeam) UpdateStatus(obj runtime.Object, done func(runtime.Object, error)) {
	c.write(obj, c.p.node.world.Kube.UpdateStatus, done)
}

func (c clusterSeam) Update(obj runtime.Object, done func(runtime.Object, error)) {
	c.write(obj, c.p.node.world.Kube.Update, done)
}

func (c clusterSeam) Create(obj runtime.Object, done func(runtime.Object, error)) {
	c.write(obj, c.p.node.world.Kube.Create, done)
}

func (c clusterSeam) write(obj runtime.Object, call func(runtime.Object) (runtime.Object, error),
	done func(runtime.Object, error)) {
	p := c.p
	key := objectKey(obj)
	var out runtime.Object
	var err error
	p.effect(effect{
		class: effects.APIStatus, units: []string{key}, lane: "api " + key,
		do: func() {
			if !p.node.world.apiReachable(p.node.name) {
				err = errNoAPI
				return
			}
			out, err = call(obj)
		},
		fail:    func(e error, _ bool) { done(nil, e) },
		respond: func() { done(out, err) },
	})
}

func objectKey(o runtime.Object) string {
	type named interface {
		GetNamespace() string
		GetName() string
	}
	n, ok := o.(named)
	if !ok {
		return ""
	}
	return fmt.Sprintf("%T/%s/%s", o, n.GetNamespace(), n.GetName())
}

func (c clusterSeam) Get(kind, namespace, name string, done func(runtime.Object, error)) {
	p := c.p
	var out runtime.Object
	var err error
	p.effect(effect{
		class: effects.APIGet, text: kind + " " + namespace + "/" + name, lane: "api get " + kind + namespace + name,
		do: func() {
			if !p.node.world.apiReachable(p.node.name) {
				err = errNoAPI
				return
			}
			out, err = p.node.world.Kube.Get(kube.Kind(kind), namespace, name)
		},
		fail: func(e error, _ bool) { done(nil, e) },
		respond: func() {
			if err == nil {
				p.recordLiveRead(out)
			}
			done(out, err)
		},
	})
}

// Record writes a Kubernetes Event. If the write fails, the Event is lost, as with client-go's recorder.
func (c clusterSeam) Record(ref boundary.Ref, eventType, reason, message string) {
	p := c.p
	p.effect(effect{
		class: effects.Record, units: []string{ref.Kind + "/" + ref.Namespace + "/" + ref.Name},
		text: eventType + " " + reason + ": " + message, lane: "events",
		do: func() {
			if p.node.world.apiReachable(p.node.name) {
				p.node.world.Kube.RecordEvent(p.node.name, ref, eventType, reason, message)
			}
		},
		fail:    func(error, bool) {},
		respond: func() {},
	})
}

// isLocalPod reports whether watch event e is about a Pod that is bound to this process's node.
func (p *proc) isLocalPod(e kube.Event) bool {
	pod, ok := e.Object.(*corev1.Pod)
	return ok && pod.Spec.NodeName == p.node.name
}
