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

// Compare orders keys by kind, and then by name. It returns -1, 0 or 1.
func (k Key) Compare(o Key) int {
	if c := strings.Compare(string(k.Kind), string(o.Kind)); c != 0 {
		return c
	}
	return strings.Compare(k.Name, o.Name)
}

// Object is one piece of a node's network state, such as a flow, a port or a route. Objects are immutable, comparable
// values. Each has one canonical text, which is the text that the switch or host prints after the object was written.
// That text parses back to an equal object.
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
