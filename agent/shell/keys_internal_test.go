package shell

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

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
