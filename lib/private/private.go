// Package private lets a public type have fields and methods that only Towtank's own packages can use. Unlike the
// type's exported names, they may change after a release.
//
// The public type embeds a Part through an unexported alias:
//
//	type Stream struct{ streamPart }
//	type streamPart = private.Part[privateStream]
//	type privateStream struct{ Loss Result }
//
// Another package then reads private.Of(stream).Loss. Users cannot, because they cannot import this package.
package private

// Part stores the private members T of the struct that embeds it. A copy of that struct has a copy of the members.
type Part[T any] struct{ members T }

func (p *Part[T]) get() *T { return &p.members }

// Of returns the private members of owner, which is a pointer to a struct that embeds a Part.
func Of[T any](owner interface{ get() *T }) *T { return owner.get() }
