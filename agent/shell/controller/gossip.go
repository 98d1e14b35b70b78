package controller

import (
	"context"
	"crypto/rand"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
)

// GossipSecret is the name of the Secret that holds the agents' gossip keys.
const GossipSecret = "towtank-gossip"

// ensureGossipKeyLoop calls ensureGossipKey every GossipPeriod until ctx ends. In this way each cluster gets its own
// key without an extra installation step. It keeps polling because the Secret may be created later, or recreated.
func (c *controller) ensureGossipKeyLoop(ctx context.Context) {
	lastError := ""
	wait.UntilWithContext(ctx, func(ctx context.Context) {
		err := c.ensureGossipKey(ctx)
		switch {
		case err == nil || apierrors.IsNotFound(err) || apierrors.IsConflict(err):
			lastError = ""
		case ctx.Err() == nil && err.Error() != lastError:
			lastError = err.Error()
			c.o.Log.Error(err, "Failed to read or write the Secret with the agents' gossip keys", "secret",
				c.o.Namespace+"/"+GossipSecret)
		}
	}, c.o.GossipPeriod)
}

// ensureGossipKey writes a random key into the gossip Secret, if the Secret exists and is empty.
func (c *controller) ensureGossipKey(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, c.o.GossipPeriod)
	defer cancel()
	secrets := c.o.Kube.CoreV1().Secrets(c.o.Namespace)
	s, err := secrets.Get(ctx, GossipSecret, metav1.GetOptions{})
	if err != nil || len(s.Data) > 0 {
		return err
	}
	key := make([]byte, 32)
	if _, err := rand.Read(key); err != nil {
		return err
	}
	s.Data = map[string][]byte{"1": key}
	_, err = secrets.Update(ctx, s, metav1.UpdateOptions{})
	return err
}
