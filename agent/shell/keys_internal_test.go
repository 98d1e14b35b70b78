package shell

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-logr/logr/funcr"
	"github.com/hashicorp/memberlist"
	. "github.com/onsi/gomega"
	"k8s.io/klog/v2"
)

// A key is removed, restored and removed again. It decrypts for the whole grace after its last removal. Sleeps use
// virtual time.
func TestRestoredKeyGetsANewGrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := NewWithT(t)
		dir := t.TempDir()
		file := filepath.Join(dir, "old")
		old := bytes.Repeat([]byte{1}, 32)
		g.Expect(os.WriteFile(filepath.Join(dir, "new"), bytes.Repeat([]byte{2}, 32), 0o600)).To(Succeed())
		keys, err := newGossipKeys(dir, nil, klog.Background())
		g.Expect(err).NotTo(HaveOccurred())
		for range 2 {
			g.Expect(os.WriteFile(file, old, 0o600)).To(Succeed())
			keys.reload()
			g.Expect(os.Remove(file)).To(Succeed())
			keys.reload()
			time.Sleep(removedKeyGrace - time.Minute)
		}
		g.Expect(keys.ring.GetKeys()).To(ContainElement(old))
		time.Sleep(2 * time.Minute)
		g.Expect(keys.ring.GetKeys()).NotTo(ContainElement(old))
	})
}

// memberlist decrypts with the result of GetKeys after it has released the ring's lock, so that list must not change.
func TestRemovalLeavesAnEarlierListOfKeysAlone(t *testing.T) {
	g := NewWithT(t)
	var keys [][]byte
	for b := range byte(4) {
		keys = append(keys, bytes.Repeat([]byte{b}, 32))
	}
	for i, key := range keys {
		ring, err := memberlist.NewKeyring(keys, keys[0])
		g.Expect(err).NotTo(HaveOccurred())
		inUse := ring.GetKeys()
		if isPrimary := i == 0; isPrimary {
			g.Expect(removeKey(ring, key)).NotTo(Succeed())
			g.Expect(ring.GetKeys()).To(Equal(keys))
		} else {
			g.Expect(removeKey(ring, key)).To(Succeed())
			g.Expect(ring.GetKeys()).To(Equal(slices.Concat(keys[:i], keys[i+1:])))
		}
		g.Expect(inUse).To(Equal(keys))
	}
}

// The Secret is empty when the agents of a new cluster start. That becomes an error only if it lasts.
func TestWaitingForTheFirstKeyIsNoError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := NewWithT(t)
		var lines []string
		log := funcr.New(func(_, line string) { lines = append(lines, line) }, funcr.Options{})
		keys, err := newGossipKeys(t.TempDir(), nil, log)
		g.Expect(err).NotTo(HaveOccurred())
		keys.reload()
		g.Expect(lines).To(HaveExactElements(And(ContainSubstring("Waiting for"), Not(ContainSubstring("error")))))
		time.Sleep(firstKeyWait) // virtual time
		keys.reload()
		keys.reload()
		g.Expect(lines[1:]).To(HaveExactElements(ContainSubstring(`"error"="no gossip key found yet"`)))
	})
}
