// Package datapath describes the network state of a node as plain data, and tracks which parts of it are installed.
//
// An Object is one piece of that state, such as a flow or a route. The Store records which objects are wanted and which
// are on the node. It returns the differences as operations (Op). The agent applies them in ordered steps (Stage)
// through the interfaces Switch and Host. Start reading at Store, in store.go.
package datapath

import "strings"

// Key identifies an Object on its node. Two objects with the same Key but different results of Object.String are two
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
// values.
//
// The method String returns an object's canonical text, which is used to compare versions. An object that is written to
// the switch or host and then read back has the same text as before.
type Object interface {
	// Kind returns the same kind as Key().Kind.
	Kind() Kind
	// Key identifies the object.
	Key() Key
	// String returns the object's canonical text. Equal compares objects by their keys and these texts.
	String() string
}

// Equal reports whether two objects have the same Key and the same result of String. A nil object equals only another
// nil object.
func Equal(a, b Object) bool {
	if a == nil || b == nil {
		return a == nil && b == nil
	}
	return a == b || (a.Key() == b.Key() && a.String() == b.String())
}
