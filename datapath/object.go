// Package datapath describes the network state of a node as plain data, and tracks which parts of it are installed.
//
// An Object is one flow, route or rule, with one canonical text. The Store records which objects are wanted and which
// are on the node. It returns the differences as Ops, which the agent sends in Stages through the interfaces Switch and
// Host. Start reading at Store, in store.go.
package datapath

import "strings"

// Key identifies an object on its node. Two objects with one key and different texts are two
// versions of the same object.
type Key struct {
	Kind Kind
	Name string
}

// String returns kind and name, as logs and errors show a key.
func (k Key) String() string { return string(k.Kind) + " " + k.Name }

// Compare orders keys by kind and name; it returns -1, 0 or 1.
func (k Key) Compare(o Key) int {
	if c := strings.Compare(string(k.Kind), string(o.Kind)); c != 0 {
		return c
	}
	return strings.Compare(k.Name, o.Name)
}

// Object is a comparable value with one canonical text. The text is what the backend prints after
// the object was written; it parses back to an equal object. Objects are immutable.
type Object interface {
	// Kind returns the same kind as Key().Kind.
	Kind() Kind
	// Key identifies the object.
	Key() Key
	// String returns the whole canonical text. Two objects are equal if their texts are.
	String() string
}

// Equal reports whether two objects have the same key and text; nil equals only nil.
func Equal(a, b Object) bool {
	if a == nil || b == nil {
		return a == nil && b == nil
	}
	return a == b || (a.Key() == b.Key() && a.String() == b.String())
}
