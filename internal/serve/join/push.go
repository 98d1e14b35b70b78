package join

import (
	"context"
	"encoding/json"
	"errors"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/utils/ptr"

	"towtank/sim/kube"
)

// push writes to the API server what the tank has written, until the queue ends.
func (n *Nodes) push(ctx context.Context) {
	for {
		at, ended := n.pushes.Get()
		if ended {
			return
		}
		var answer apierrors.APIStatus
		switch err := n.pushOne(ctx, at); {
		case err == nil || ctx.Err() != nil:
			n.pushes.Forget(at)
		case errors.As(err, &answer) && n.pushes.NumRequeues(at) == patience:
			n.warn("writing %s %s: %v", at.kind, at.key, err)
			fallthrough
		default:
			n.pushes.AddRateLimited(at)
		}
		n.pushes.Done(at)
	}
}

// patience is how often a write is refused before people hear of it: a watch may be about to explain it.
const patience = 5

// write is the push of one pair, outside the lock.
type write struct {
	n      *Nodes
	at     name
	client dynamic.NamespaceableResourceInterface
	// local is the simulator's object, nil if it was deleted. real follows the API server's answers.
	local, real object
	// copy is the UID of the simulator's object that stands for real. With another UID, local replaces real.
	copy types.UID
	// created and deleted are the UIDs of the objects that this write has created and deleted.
	created, deleted types.UID
}

func (n *Nodes) pushOne(ctx context.Context, at name) error {
	n.mu.Lock()
	p := n.pairs[at]
	if p == nil || p.state != unwritten || ctx.Err() != nil {
		n.mu.Unlock()
		return nil
	}
	w := &write{n: n, at: at, client: n.served[at.kind], local: n.local(at), real: p.real, copy: p.copy}
	p.state = writing
	n.mu.Unlock()

	// It is not cut short when the tank ends: what it makes has to be known, to be deleted.
	limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestLimit)
	err := w.do(limited)
	cancel()

	n.mu.Lock()
	defer n.mu.Unlock()
	before := p.real
	p.real, p.state, p.failure = w.real, p.state.ended(err), err
	if w.deleted != "" {
		p.deleted = w.deleted
	}
	if w.created != "" {
		p.copy = w.local.GetUID()
		p.creator = simulator
	}
	if now := n.local(at); w.real != nil && now != nil && now.GetUID() == p.copy {
		switch {
		case err == nil:
			n.take(at, w.local, w.real)
		case w.created != "": // but for its status
			if base, err := withStatusOf(at.kind, w.local, w.real); err == nil {
				n.take(at, base, w.real)
			}
		case w.real != before: // a part was written
			n.take(at, before, w.real)
		}
	}
	waiting := p.waiting
	p.waiting = nil
	n.tidy(at)
	for _, x := range waiting {
		n.heard(at, x)
	}
	return err
}

func (w *write) do(ctx context.Context) error {
	if w.real != nil && (w.local == nil || w.local.GetUID() != w.copy) {
		if err := remove(ctx, w.client, w.real); err != nil {
			return err
		}
		w.real, w.deleted = nil, w.real.GetUID()
	}
	if w.local == nil {
		return nil
	}
	wanted := w.n.inFull(w.local.DeepCopyObject().(object), w.real)
	client := w.client.Namespace(wanted.GetNamespace())
	if w.real == nil {
		if err := w.create(ctx, client, wanted); err != nil {
			return err
		}
	}
	if wanted.GetDeletionTimestamp() != nil && w.real.GetDeletionTimestamp() == nil {
		if err := w.terminate(ctx, client, wanted); err != nil {
			return err
		}
	}
	wanted.SetDeletionTimestamp(w.real.GetDeletionTimestamp()) // only the API server writes them
	wanted.SetDeletionGracePeriodSeconds(w.real.GetDeletionGracePeriodSeconds())
	data, err := difference(w.real, wanted)
	if err != nil {
		return err
	}
	var patch map[string]any
	if err := json.Unmarshal(data, &patch); err != nil {
		return err
	}
	status := patch["status"]
	delete(patch, "status")
	if w.created != "" {
		patch = nil // what differs is the API server's defaults
	}
	if pod, is := wanted.(*corev1.Pod); is {
		delete(patch, "spec")
		if pod.Spec.NodeName != "" && w.real.(*corev1.Pod).Spec.NodeName == "" {
			if err := w.bind(ctx, pod); err != nil {
				return err
			}
		}
	}
	if len(patch) > 0 {
		if err := w.patch(ctx, client, patch); err != nil {
			return err
		}
	}
	if status == nil {
		return nil
	}
	return w.patch(ctx, client, map[string]any{"status": status}, "status")
}

func (w *write) create(ctx context.Context, client dynamic.ResourceInterface, o object) error {
	fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(o)
	if err != nil {
		return err
	}
	u := &unstructured.Unstructured{Object: fields}
	u.SetAPIVersion(w.at.kind.APIVersion())
	u.SetKind(string(w.at.kind))
	u.SetUID("")
	u.SetResourceVersion("")
	if err = w.answer(client.Create(ctx, u, metav1.CreateOptions{})); err != nil {
		return err
	}
	w.created = w.real.GetUID()
	if pod, is := o.(*corev1.Pod); is {
		pod.Status.QOSClass = w.real.(*corev1.Pod).Status.QOSClass // it cannot be changed
	}
	return nil
}

// terminate begins the graceful deletion of a Pod that the simulator has deleted.
func (w *write) terminate(ctx context.Context, client dynamic.ResourceInterface, o object) error {
	return client.Delete(ctx, o.GetName(), metav1.DeleteOptions{GracePeriodSeconds: o.GetDeletionGracePeriodSeconds(),
		Preconditions: metav1.NewUIDPreconditions(string(w.real.GetUID()))})
}

func (w *write) bind(ctx context.Context, pod *corev1.Pod) error {
	return w.n.typed.CoreV1().Pods(pod.Namespace).Bind(ctx, &corev1.Binding{
		ObjectMeta: metav1.ObjectMeta{Name: pod.Name, UID: w.real.GetUID()},
		Target:     corev1.ObjectReference{Kind: "Node", Name: pod.Spec.NodeName},
	}, metav1.CreateOptions{})
}

// patch is refused for a later object of the name. One that replaces whole lists is for a later version, too.
func (w *write) patch(ctx context.Context, client dynamic.ResourceInterface, patch map[string]any,
	sub ...string) error {
	how := types.MergePatchType
	field := "resourceVersion"
	value := w.real.GetResourceVersion()
	if w.at.kind == kube.KindPod {
		how, field, value = types.StrategicMergePatchType, "uid", string(w.real.GetUID())
	}
	if err := unstructured.SetNestedField(patch, value, "metadata", field); err != nil {
		return err
	}
	data, err := json.Marshal(patch)
	if err != nil {
		return err
	}
	return w.answer(client.Patch(ctx, w.real.GetName(), how, data, metav1.PatchOptions{}, sub...))
}

func (w *write) answer(u *unstructured.Unstructured, err error) error {
	if err != nil {
		return err
	}
	o, err := typed(w.at.kind, u)
	if err == nil {
		w.real = o
	}
	return err
}

// remove deletes an object at once, unless it has gone.
func remove(ctx context.Context, client dynamic.NamespaceableResourceInterface, o object) error {
	err := client.Namespace(o.GetNamespace()).Delete(ctx, o.GetName(), metav1.DeleteOptions{
		GracePeriodSeconds: ptr.To[int64](0), Preconditions: metav1.NewUIDPreconditions(string(o.GetUID())),
	})
	if apierrors.IsNotFound(err) || apierrors.IsConflict(err) {
		return nil
	}
	return err
}
