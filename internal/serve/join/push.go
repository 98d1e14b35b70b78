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

	"towtank/sim/kube"
)

// runPushWorker writes the simulator's changes to the real API server until pushQueue shuts down. Failed writes are
// retried with backoff.
func (n *Nodes) runPushWorker(ctx context.Context) {
	for {
		id, shutDown := n.pushQueue.Get()
		if shutDown {
			return
		}
		var status apierrors.APIStatus
		switch err := n.pushOne(ctx, id); {
		case err == nil || ctx.Err() != nil:
			n.pushQueue.Forget(id)
		case errors.As(err, &status) && n.pushQueue.NumRequeues(id) == quietRetries:
			n.warn("writing %s %s: %v", id.kind, id.key, err)
			fallthrough
		default:
			n.pushQueue.AddRateLimited(id)
		}
		n.pushQueue.Done(id)
	}
}

// quietRetries is how many times a write that the API server rejects is retried before a warning is reported. The
// warning is delayed because a watch event that resolves the rejection may be about to arrive.
const quietRetries = 5

// pushOp is one attempt to write the simulator's copy of an object to the real API server. It runs without the lock.
type pushOp struct {
	n      *Nodes
	id     objectID
	client dynamic.NamespaceableResourceInterface
	// local is the simulator's copy, or nil if that was deleted. real is the API server's version, and is updated from
	// each response.
	local, real object
	// copyUID is the UID of the copy that corresponds to real. If local has a different UID, real is deleted and local
	// is created.
	copyUID types.UID
	// createdUID and deletedUID identify the real objects that this operation has created and deleted.
	createdUID, deletedUID types.UID
}

// pushOne writes the simulator's pending changes of the object with the given id to the real API server. It then merges
// the response into the simulator's copy, and handles the watch events that arrived meanwhile.
//
// The caller must not hold n.mu. pushOne locks it, but not during the API requests.
func (n *Nodes) pushOne(ctx context.Context, id objectID) error {
	n.mu.Lock()
	p := n.pairs[id]
	if p == nil || p.state != unwritten || ctx.Err() != nil {
		n.mu.Unlock()
		return nil
	}
	w := &pushOp{n: n, id: id, client: n.clientByKind[id.kind], local: n.local(id), real: p.real, copyUID: p.copyUID}
	p.state = writing
	n.mu.Unlock()

	// Do not cancel the write when the simulator stops: Leave must know each created object in order to delete it.
	limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
	err := w.do(limited)
	cancel()

	n.mu.Lock()
	defer n.mu.Unlock()
	before := p.real
	p.real = w.real
	p.state = p.state.afterWrite(err)
	p.lastErr = err
	if w.deletedUID != "" {
		p.deletedUID = w.deletedUID
	}
	if w.createdUID != "" {
		p.copyUID = w.local.GetUID()
		p.creator = simulator
	}
	if current := n.local(id); w.real != nil && current != nil && current.GetUID() == p.copyUID {
		switch {
		case err == nil:
			n.mergeFromServer(id, w.local, w.real)
		case w.createdUID != "": // the object was created, but its status may not be written
			if base, err := withStatusOf(id.kind, w.local, w.real); err == nil {
				n.mergeFromServer(id, base, w.real)
			}
		case w.real != before: // some of the changes were written
			n.mergeFromServer(id, before, w.real)
		}
	}
	waiting := p.queuedEvents
	p.queuedEvents = nil
	n.dropIfUnused(id)
	for _, event := range waiting {
		n.handleWatchEvent(id, event)
	}
	return err
}

// do sends the API requests that make the object in the real API server match the simulator's copy, w.local. As needed,
// it deletes or creates the object, binds a Pod to its node, and patches the object and its status.
func (w *pushOp) do(ctx context.Context) error {
	if w.real != nil && (w.local == nil || w.local.GetUID() != w.copyUID) {
		if err := forceDelete(ctx, w.client, w.real); err != nil {
			return err
		}
		w.deletedUID = w.real.GetUID()
		w.real = nil
	}
	if w.local == nil {
		return nil
	}
	wanted := w.n.prepareForServer(w.local.DeepCopyObject().(object), w.real)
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
	wanted.SetDeletionTimestamp(w.real.GetDeletionTimestamp()) // only the API server sets these fields
	wanted.SetDeletionGracePeriodSeconds(w.real.GetDeletionGracePeriodSeconds())
	data, err := createPatch(w.real, wanted)
	if err != nil {
		return err
	}
	var patch map[string]any
	if err := json.Unmarshal(data, &patch); err != nil {
		return err
	}
	status := patch["status"]
	delete(patch, "status")
	if w.createdUID != "" {
		patch = nil // the only differences are the API server's defaults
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

func (w *pushOp) create(ctx context.Context, client dynamic.ResourceInterface, o object) error {
	fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(o)
	if err != nil {
		return err
	}
	u := &unstructured.Unstructured{Object: fields}
	u.SetAPIVersion(w.id.kind.APIVersion())
	u.SetKind(string(w.id.kind))
	u.SetUID("")
	u.SetResourceVersion("")
	if err = w.storeResponse(client.Create(ctx, u, metav1.CreateOptions{})); err != nil {
		return err
	}
	w.createdUID = w.real.GetUID()
	if pod, is := o.(*corev1.Pod); is {
		pod.Status.QOSClass = w.real.(*corev1.Pod).Status.QOSClass // it is immutable
	}
	return nil
}

// terminate asks the real API server to delete the object o gracefully, with o's grace period. It is called when the
// simulator's copy of a Pod has begun to terminate.
func (w *pushOp) terminate(ctx context.Context, client dynamic.ResourceInterface, o object) error {
	return client.Delete(ctx, o.GetName(), metav1.DeleteOptions{GracePeriodSeconds: o.GetDeletionGracePeriodSeconds(),
		Preconditions: metav1.NewUIDPreconditions(string(w.real.GetUID()))})
}

func (w *pushOp) bind(ctx context.Context, pod *corev1.Pod) error {
	return w.n.typedClient.CoreV1().Pods(pod.Namespace).Bind(ctx, &corev1.Binding{
		ObjectMeta: metav1.ObjectMeta{Name: pod.Name, UID: w.real.GetUID()},
		Target:     corev1.ObjectReference{Kind: "Node", Name: pod.Spec.NodeName},
	}, metav1.CreateOptions{})
}

// patch sends the given patch to the real API server, for the object w.real or for its subresource sub, such as
// "status".
//
// It first adds a precondition to the patch. For a Pod, the precondition is the UID, so that a later Pod with the same
// name is not changed. For other kinds it is the resourceVersion, because a JSON merge patch replaces whole lists and
// could overwrite another client's change.
func (w *pushOp) patch(ctx context.Context, client dynamic.ResourceInterface, patch map[string]any,
	sub ...string) error {
	patchType := types.MergePatchType
	field := "resourceVersion"
	value := w.real.GetResourceVersion()
	if w.id.kind == kube.KindPod {
		patchType = types.StrategicMergePatchType
		field = "uid"
		value = string(w.real.GetUID())
	}
	if err := unstructured.SetNestedField(patch, value, "metadata", field); err != nil {
		return err
	}
	data, err := json.Marshal(patch)
	if err != nil {
		return err
	}
	return w.storeResponse(client.Patch(ctx, w.real.GetName(), patchType, data, metav1.PatchOptions{}, sub...))
}

func (w *pushOp) storeResponse(u *unstructured.Unstructured, err error) error {
	if err != nil {
		return err
	}
	o, err := toTyped(w.id.kind, u)
	if err == nil {
		w.real = o
	}
	return err
}

// forceDelete deletes o without a grace period. It succeeds if o is already gone, or was replaced by an object with
// another UID.
func forceDelete(ctx context.Context, client dynamic.NamespaceableResourceInterface, o object) error {
	err := client.Namespace(o.GetNamespace()).Delete(ctx, o.GetName(), metav1.DeleteOptions{
		GracePeriodSeconds: new(int64(0)), Preconditions: metav1.NewUIDPreconditions(string(o.GetUID())),
	})
	if apierrors.IsNotFound(err) || apierrors.IsConflict(err) {
		return nil
	}
	return err
}
