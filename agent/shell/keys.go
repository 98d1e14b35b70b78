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

// gossipKeys are those of the gossip, in a directory as a Secret is mounted: each file is one, of 16, 24 or 32 bytes. The
// first by name encrypts, all are understood. The kubelets of a cluster bring a change one after the other, so a key
// that was removed is understood for a while.
type gossipKeys struct {
	dir string
	// hasFixedKey is set if a key was given beside the directory: that one encrypts, whatever the directory has.
	hasFixedKey bool
	ring        *memberlist.Keyring
	log         klog.Logger
	lastRead    [][]byte // what was in the directory last
	lastError   string   // the last error
	// keepPrimaryUntil is until when the key that encrypts stays, as all keys are new: other nodes may not have them yet.
	keepPrimaryUntil time.Time
}

const (
	defaultKeyReloadInterval = 10 * time.Second
	removedKeyGrace          = 5 * time.Minute
	keyPropagationTime       = 3 * time.Minute // until every kubelet has brought a change
)

// newGossipKeys returns a ring with a key, the keys of a directory, or both. As long as there is none, the ring has one that
// nobody else knows: this node is a stranger to all.
func newGossipKeys(dir string, key []byte, log klog.Logger) (*gossipKeys, error) {
	k := &gossipKeys{dir: dir, hasFixedKey: key != nil, log: log}
	var err error
	if !k.hasFixedKey {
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
		k.reload()
	}
	return k, nil
}

// reload reads the directory again; it reports whether another key encrypts now. What it cannot use is logged once. If
// nothing is left, the keys stay as they are.
func (k *gossipKeys) reload() bool {
	current, err := readKeys(k.dir)
	errText := fmt.Sprint(err)
	if err != nil && errText != k.lastError {
		k.log.Error(err, "Gossip keys that cannot be used are passed over", "directory", k.dir, "usable", len(current))
	}
	k.lastError = errText
	if len(current) == 0 {
		return false
	}
	for _, key := range current {
		if err := k.ring.AddKey(key); err != nil {
			k.log.Error(err, "A key of the gossip cannot be used")
			return false
		}
	}
	if len(k.lastRead) > 0 && !slices.ContainsFunc(current, func(key []byte) bool { return containsKey(k.lastRead, key) }) {
		k.keepPrimaryUntil = time.Now().Add(keyPropagationTime)
	}
	for _, key := range k.lastRead {
		if !containsKey(current, key) {
			time.AfterFunc(removedKeyGrace, func() { k.removeIfUnused(key) })
		}
	}
	k.lastRead = current
	if k.hasFixedKey || time.Now().Before(k.keepPrimaryUntil) {
		return false
	}
	before := k.ring.GetPrimaryKey()
	if err := k.ring.UseKey(current[0]); err != nil {
		k.log.Error(err, "A key of the gossip cannot be used")
		return false
	}
	return !bytes.Equal(before, current[0])
}

// removeIfUnused removes a key, unless it is there again.
func (k *gossipKeys) removeIfUnused(key []byte) {
	if current, _ := readKeys(k.dir); len(current) == 0 || containsKey(current, key) {
		return
	}
	if err := k.ring.RemoveKey(key); err != nil {
		k.log.Error(err, "A key of the gossip was not removed")
	}
}

func containsKey(keys [][]byte, key []byte) bool {
	return slices.ContainsFunc(keys, func(k []byte) bool { return bytes.Equal(k, key) })
}

// readKeys returns the keys in a directory by the names of their files, and what is wrong with the others. Kubelet has
// its own files there: they begin with two dots.
func readKeys(dir string) (keys [][]byte, problems error) {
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
			problems = errors.Join(problems, err)
			continue
		}
		keys = append(keys, key)
	}
	if len(keys) == 0 && problems == nil {
		problems = errors.New("no key is there yet")
	}
	return keys, problems
}
