package main

import "testing"

func TestJoinSegments(t *testing.T) {
	const header, custom = "\x00asm\x01\x00\x00\x00", "\x00\x02\x01x"
	const two = header + "\x0b\x0e\x02" + "\x00\x41\x01\x0b\x02ab" + "\x00\x41\x05\x0b\x01c"
	const one = header + "\x0b\x0c\x01" + "\x00\x41\x00\x0b\x06\x00ab\x00\x00c"
	if got, err := joinSegments([]byte(two + custom)); err != nil || string(got) != one+custom {
		t.Errorf("found %q, %v, want %q", got, err, one+custom)
	}
	if _, err := joinSegments([]byte(two[:len(two)-1])); err == nil {
		t.Error("a truncated module is accepted")
	}
}
