package shell_test

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"towtank/agent/shell"
)

func key(b byte) []byte { return bytes.Repeat([]byte{b}, 32) }

// The keys are rotated while the peer, an agent of the first release, has a single key and counts only members as
// alive. An invalid key file does not hide the valid keys. Sleeps use virtual time.
func TestGossipKeysAreReplaced(t *testing.T) {
	onNetwork(t, 2, func(w *network) {
		dir := t.TempDir()
		writeKeyFile(t, dir, "0", []byte("too short"))
		n1 := w.start("n1", shell.MembersConfig{Keys: dir})
		n2 := w.startFirstRelease("n2", key(1))
		understood := func(when string, want bool) {
			t.Helper()
			time.Sleep(30 * time.Second)
			// The agent reads its keys at this very instant, and must not see half of the next change: kubelet
			// changes all files of a Secret at once.
			synctest.Wait()
			if got := n2.NumMembers() == 2 && len(n1.last().Alive) == 2; got != want {
				t.Errorf("%s: n2 has %d members, n1 counts %v", when, n2.NumMembers(), n1.last().Alive)
			}
		}
		understood("without a key", false)
		n1.expectAlwaysAlive("n1 n2")
		writeKeyFile(t, dir, "1", key(1))
		understood("with the key", true)
		writeKeyFile(t, dir, "2", key(2))
		understood("with a second key", true)
		removeKeyFile(t, dir, "1")
		removeKeyFile(t, dir, "2")
		writeKeyFile(t, dir, "3", key(3))
		understood("all keys are new, and other nodes may not have them yet", true)
		time.Sleep(3 * time.Minute)
		understood("the new key encrypts", false)
		_ = n2.Shutdown()
		n2 = w.startFirstRelease("n2", key(3))
		understood("both have the new key", true)
	})
}

// One of two members switches to the next key before the other. They remain members: when n2 leaves, n1 notices at
// once, whereas it would wait for an incompatible peer.
func TestGossipUnderstandsAllKeys(t *testing.T) {
	onNetwork(t, 2, func(w *network) {
		first := t.TempDir()
		second := t.TempDir()
		writeKeyFile(t, first, "2", key(2))
		writeKeyFile(t, second, "1", key(1))
		writeKeyFile(t, second, "2", key(2))
		n1 := w.start("n1", shell.MembersConfig{Key: key(1), Keys: first})
		n2 := w.start("n2", shell.MembersConfig{Keys: second})
		time.Sleep(time.Second)
		removeKeyFile(t, second, "1")
		time.Sleep(time.Minute)
		n1.expectAlwaysAlive("n1 n2")
		n2.Leave()
		time.Sleep(time.Second)
		n1.expectAlive("n1")
	})
}

func writeKeyFile(t *testing.T, dir, name string, key []byte) {
	t.Helper()
	whole := filepath.Join(dir, ".new")
	if err := os.WriteFile(whole, key, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(whole, filepath.Join(dir, name)); err != nil {
		t.Fatal(err)
	}
}

func removeKeyFile(t *testing.T, dir, name string) {
	t.Helper()
	if err := os.Remove(filepath.Join(dir, name)); err != nil {
		t.Fatal(err)
	}
}
