package pods

import (
	"fmt"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
)

// pod returns the Pod of a CNI ADD from the cache, or nil if it is missing. It also returns nil if the cached Pod's UID
// differs from the one in the request: the watch may lag, and still have an earlier Pod with the same name. The UID is
// not compared for the mirror Pod of a static Pod, because a static Pod must start while the API server is down.
func (c *call) pod() *corev1.Pod {
	pod := c.p.state.Pods.Get(c.req.PodNamespace + "/" + c.req.PodName)
	if pod == nil || c.req.PodUID == "" || pod.Annotations[corev1.MirrorPodAnnotationKey] != "" ||
		c.req.PodUID == string(pod.UID) {
		return pod
	}
	return nil
}

func (c *call) namespace() *corev1.Namespace { return c.p.state.Namespaces.Get(c.req.PodNamespace) }

// podKnown reports whether the Pod and its Namespace are in the cache. If not, it requests the missing object from the
// API server.
func (c *call) podKnown() bool {
	switch {
	case c.pod() == nil:
		known := func() bool { return c.pod() != nil }
		c.fetchOnce(&c.podRequested, boundary.KindPod, c.req.PodNamespace, c.req.PodName, known)
	case c.namespace() == nil:
		known := func() bool { return c.namespace() != nil }
		c.fetchOnce(&c.namespaceRequested, boundary.KindNamespace, "", c.req.PodNamespace, known)
	default:
		return true
	}
	return false
}

// fetchOnce requests an object for a CNI ADD from the API server. It sets *alreadyRequested, and does nothing if that
// flag was set before. The callback isCached reports whether the object is in the cache. If the object is still missing
// after the response or after podTimeout, the ADD fails with "try again later".
func (c *call) fetchOnce(alreadyRequested *bool, kind, namespace, name string, isCached func() bool) {
	if *alreadyRequested {
		return
	}
	*alreadyRequested = true
	p := c.p
	finish := func(why string) {
		if c.phase == waiting && !isCached() {
			c.answer(failed(boundary.CNITryAgainLater, "%s %s/%s: %s", kind, namespace, name, why))
		}
		p.advanceAll()
		p.env.Wake()
	}
	limit := p.env.Clock.AfterFunc(podTimeout, boundary.Work, func() {
		finish(fmt.Sprintf("lookup timed out after %s", podTimeout))
	})
	p.env.Cluster.Get(kind, namespace, name, func(_ runtime.Object, err error) {
		limit.Stop()
		switch {
		case err != nil:
			finish(err.Error())
		case kind == boundary.KindPod:
			finish("it was deleted, is not on this node, or was replaced by another Pod with the same name")
		default:
			finish("it was deleted")
		}
	})
}
