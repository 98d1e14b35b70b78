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
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"k8s.io/klog/v2"
)

// gossipKeys keeps memberlist's keyring in sync with a directory, usually a mounted Secret. Each file is one key of 16,
// 24 or 32 bytes. The first key by file name encrypts, and all keys can decrypt. Kubelets update the Secret at
// different times, so a removed key stays in the ring for removedKeyGrace.
type gossipKeys struct {
	dir string
	// hasFixedKey is set if a key was configured directly. That key always encrypts, whatever the directory contains.
	hasFixedKey bool
	ring        *memberlist.Keyring
	log         klog.Logger
	started     time.Time

	// mu guards the fields below, and keeps changes of the ring from overlapping.
	mu        sync.Mutex
	lastRead  [][]byte // the keys last found in the directory
	lastError string   // so that the same error is logged only once
	// keepPrimaryUntil delays the switch to a new encryption key after all keys were replaced at once, because other
	// nodes may not have the new keys yet.
	keepPrimaryUntil time.Time
	// removals has the timer that takes a key out of the ring, for each key that has left the directory.
	removals map[string]*time.Timer
}

const (
	defaultKeyReloadInterval = 10 * time.Second
	removedKeyGrace          = 5 * time.Minute
	keyPropagationTime       = 3 * time.Minute // until every kubelet has updated the Secret
	firstKeyWait             = 5 * time.Minute // also allows for the start of the controller
)

var errNoKey = errors.New("no gossip key found yet")

// newGossipKeys returns the gossip keyring, filled with the given fixed key and with the keys in the directory dir. The
// fixed key may be nil, and dir may be empty. Until a key is available, the ring encrypts with a random key, so that no
// other agent can gossip with this agent.
func newGossipKeys(dir string, key []byte, log klog.Logger) (*gossipKeys, error) {
	k := &gossipKeys{
		dir: dir, hasFixedKey: key != nil, log: log, started: time.Now(), removals: map[string]*time.Timer{},
	}
	var err error
	if !k.hasFixedKey {
		key = make([]byte, 32)
		_, err = rand.Read(key)
	}
	if err == nil {
		k.ring, err = memberlist.NewKeyring(nil, key)
	}
	if err != nil {
		return nil, fmt.Errorf("gossip key: %w", err)
	}
	if dir != "" {
		k.reload()
	}
	return k, nil
}

// reload reads the directory of gossip keys again and updates the keyring. It reports whether the primary key, which
// encrypts outgoing messages, has changed. It skips invalid files, and logs a repeated error only once. If the
// directory has no valid key, the keyring stays unchanged.
func (k *gossipKeys) reload() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	current, err := readKeys(k.dir)
	k.logProblem(err, len(current))
	if len(current) == 0 {
		return false
	}
	for _, key := range current {
		if err := k.ring.AddKey(key); err != nil {
			k.log.Error(err, "Failed to use gossip key")
			return false
		}
	}
	wasKnown := func(key []byte) bool { return containsKey(k.lastRead, key) }
	if len(k.lastRead) > 0 && !slices.ContainsFunc(current, wasKnown) {
		k.keepPrimaryUntil = time.Now().Add(keyPropagationTime)
	}
	for _, key := range k.lastRead {
		if containsKey(current, key) {
			continue
		}
		if earlier := k.removals[string(key)]; earlier != nil {
			earlier.Stop() // The key has been back since, so its grace starts again.
		}
		k.removals[string(key)] = time.AfterFunc(removedKeyGrace, func() { k.removeIfUnused(key) })
	}
	k.lastRead = current
	if k.hasFixedKey || time.Now().Before(k.keepPrimaryUntil) {
		return false
	}
	before := k.ring.GetPrimaryKey()
	if err := k.ring.UseKey(current[0]); err != nil {
		k.log.Error(err, "Failed to use gossip key")
		return false
	}
	return !bytes.Equal(before, current[0])
}

// logProblem logs the error from reading the keys, unless it was just logged. In a new cluster the agents start before
// the controller has created a key, so the lack of a first key is an error only after firstKeyWait.
func (k *gossipKeys) logProblem(err error, usable int) {
	isExpected := errors.Is(err, errNoKey) && k.lastRead == nil && time.Since(k.started) < firstKeyWait
	problem := fmt.Sprint(err, isExpected)
	switch {
	case err == nil, problem == k.lastError:
	case isExpected:
		k.log.Info("Waiting for the controller to create a gossip key", "directory", k.dir)
	default:
		k.log.Error(err, "Ignoring unusable gossip keys", "directory", k.dir, "usable", usable)
	}
	k.lastError = problem
}

// removeIfUnused removes the given key from the keyring. It does nothing if the key is back in the directory of keys,
// or if that directory has no valid key.
func (k *gossipKeys) removeIfUnused(key []byte) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if current, _ := readKeys(k.dir); len(current) == 0 || containsKey(current, key) {
		return
	}
	if err := removeKey(k.ring, key); err != nil {
		k.log.Error(err, "Failed to remove gossip key")
	}
}

// removeKey removes a key from the ring. Keyring.RemoveKey alone would shift the later keys within the list that
// memberlist reads without a lock while it decrypts. removeKey therefore only ever removes the last key, and then adds
// the later keys again. At worst, a message that arrives in between is lost.
func removeKey(ring *memberlist.Keyring, key []byte) (err error) {
	keys := ring.GetKeys()
	var later [][]byte
	if i := slices.IndexFunc(keys, func(k []byte) bool { return bytes.Equal(k, key) }); i > 0 {
		later = keys[i+1:]
	}
	for _, other := range slices.Backward(later) {
		err = errors.Join(err, ring.RemoveKey(other))
	}
	err = errors.Join(err, ring.RemoveKey(key))
	for _, other := range later {
		err = errors.Join(err, ring.AddKey(other))
	}
	return err
}

func containsKey(keys [][]byte, key []byte) bool {
	return slices.ContainsFunc(keys, func(k []byte) bool { return bytes.Equal(k, key) })
}

// readKeys returns the valid gossip keys in dir, sorted by file name. The error describes the invalid files, or the
// absence of any key, and may accompany valid keys. File names that start with a dot are skipped, because the kubelet
// keeps its own files there.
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
		problems = errNoKey
	}
	return keys, problems
}
