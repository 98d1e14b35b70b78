package shell

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"
	"k8s.io/klog/v2"
)

// keys are those of the gossip, in a directory as a Secret is mounted: each file is one, of 16, 24 or 32 bytes. The
// first by name encrypts, all are understood. The kubelets of a cluster bring a change one after the other, so a key
// that was removed is understood for a while.
type keys struct {
	dir string
	// fixed is set if a key was given beside the directory: that one encrypts, whatever the directory has.
	fixed bool
	ring  *memberlist.Keyring
	log   klog.Logger
	read  [][]byte // what was in the directory last
	said  string   // the last error
	// wait is until when the key that encrypts stays, as all keys are new: other nodes may not have them yet.
	wait time.Time
}

const (
	readKeysEvery = 10 * time.Second
	keepKeys      = 5 * time.Minute
	bringKeys     = 3 * time.Minute // until every kubelet has brought a change
)

// newKeys returns a ring with a key, the keys of a directory, or both. As long as there is none, the ring has one that
// nobody else knows: this node is a stranger to all.
func newKeys(dir string, key []byte, log klog.Logger) (*keys, error) {
	k := &keys{dir: dir, fixed: key != nil, log: log}
	var err error
	if !k.fixed {
		key = make([]byte, 32)
		_, err = rand.Read(key)
	}
	if err == nil {
		k.ring, err = memberlist.NewKeyring(nil, key)
	}
	if err != nil {
		return nil, fmt.Errorf("a key for the gossip: %w", err)
	}
	if dir != "" {
		k.update()
	}
	return k, nil
}

// update reads the directory again; it reports whether another key encrypts now. What it cannot use is logged once. If
// nothing is left, the keys stay as they are.
func (k *keys) update() bool {
	now, err := readKeys(k.dir)
	said := fmt.Sprint(err)
	if err != nil && said != k.said {
		k.log.Error(err, "Gossip keys that cannot be used are passed over", "directory", k.dir, "usable", len(now))
	}
	k.said = said
	if len(now) == 0 {
		return false
	}
	for _, key := range now {
		if err := k.ring.AddKey(key); err != nil {
			k.log.Error(err, "A key of the gossip cannot be used")
			return false
		}
	}
	if len(k.read) > 0 && !slices.ContainsFunc(now, func(key []byte) bool { return has(k.read, key) }) {
		k.wait = time.Now().Add(bringKeys)
	}
	for _, key := range k.read {
		if !has(now, key) {
			time.AfterFunc(keepKeys, func() { k.forget(key) })
		}
	}
	k.read = now
	if k.fixed || time.Now().Before(k.wait) {
		return false
	}
	before := k.ring.GetPrimaryKey()
	if err := k.ring.UseKey(now[0]); err != nil {
		k.log.Error(err, "A key of the gossip cannot be used")
		return false
	}
	return !bytes.Equal(before, now[0])
}

// forget removes a key, unless it is there again.
func (k *keys) forget(key []byte) {
	if now, _ := readKeys(k.dir); len(now) == 0 || has(now, key) {
		return
	}
	if err := k.ring.RemoveKey(key); err != nil {
		k.log.Error(err, "A key of the gossip was not removed")
	}
}

func has(keys [][]byte, key []byte) bool {
	return slices.ContainsFunc(keys, func(k []byte) bool { return bytes.Equal(k, key) })
}

// readKeys returns the keys in a directory by the names of their files, and what is wrong with the others. Kubelet has
// its own files there: they begin with two dots.
func readKeys(dir string) (keys [][]byte, wrong error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), ".") {
			continue
		}
		key, err := os.ReadFile(filepath.Join(dir, e.Name()))
		if err == nil && memberlist.ValidateKey(key) != nil {
			err = fmt.Errorf("key %s: found %d bytes, allowed: 16, 24 or 32", e.Name(), len(key))
		}
		if err != nil {
			wrong = errors.Join(wrong, err)
			continue
		}
		keys = append(keys, key)
	}
	if len(keys) == 0 && wrong == nil {
		wrong = errors.New("no key is there yet")
	}
	return keys, wrong
}
