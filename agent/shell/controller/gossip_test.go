package controller_test

import (
	"bytes"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/shell/controller"
	"towtank/sim/kube"
)

const emptySecret = "{apiVersion: v1, kind: Secret, " +
	"metadata: {name: " + controller.GossipSecret + ", namespace: kube-system}}"

func (c *cluster) gossipKey(t *testing.T) (key []byte) {
	t.Helper()
	c.Do(func(k *kube.Cluster) {
		o, err := k.Get("Secret", "kube-system", controller.GossipSecret)
		if err != nil {
			t.Fatal(err)
		}
		key = o.(*corev1.Secret).Data["1"]
	})
	return key
}

// The first leader generates the gossip key, and later leaders keep it.
func TestGossipKey(t *testing.T) {
	c := newCluster(t)
	c.apply(t, emptySecret)
	first := c.start(t, "one", nil)
	eventually(t, "the Secret has a key", func() bool { return len(c.gossipKey(t)) == 32 })
	oldKey := c.gossipKey(t)
	first.end(t)
	c.apply(t, pool)
	c.apply(t, egress("a"))
	c.start(t, "two", nil)
	c.awaitAddress(t, "a", "172.18.0.50") // it leads
	if !bytes.Equal(c.gossipKey(t), oldKey) {
		t.Error("the second controller replaced the key")
	}
}

// The key is also generated if the API server did not answer when the leader started, and if the Secret is recreated.
func TestGossipKeyComesLate(t *testing.T) {
	c := newCluster(t)
	c.apply(t, emptySecret)
	c.apply(t, pool)
	c.apply(t, egress("a"))
	var silent atomic.Bool
	silent.Store(true)
	c.start(t, "one", func(o *controller.Options) {
		o.Kube = c.clientHangingAt(t, "one", "/secrets/", &silent)
		o.GossipPeriod = 200 * time.Millisecond
	})
	c.awaitAddress(t, "a", "172.18.0.50") // it leads
	time.AfterFunc(500*time.Millisecond, func() { silent.Store(false) })
	eventually(t, "the Secret has a key", func() bool { return len(c.gossipKey(t)) == 32 })

	oldKey := c.gossipKey(t)
	c.Do(func(k *kube.Cluster) {
		if err := k.Delete("Secret", "kube-system", controller.GossipSecret); err != nil {
			t.Fatal(err)
		}
	})
	c.apply(t, emptySecret)
	eventually(t, "the new Secret has a key", func() bool { return len(c.gossipKey(t)) == 32 })
	if bytes.Equal(c.gossipKey(t), oldKey) {
		t.Error("the new Secret has the old key")
	}
}
