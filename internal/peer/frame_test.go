package peer

import "testing"

// Question distinguishes an echo request from the kernel's echo reply, which has the same payload.
func TestTokensOfFrames(t *testing.T) {
	ping := func(kind byte) []byte {
		f := make([]byte, 14+20+8)
		f[14] = 0x45
		f[14+9] = 1
		f[14+20] = kind
		return append(f, QuestionMark+"a1b2 rest"...)
	}
	for _, c := range []struct {
		name   string
		frame  []byte
		token  string
		echoed bool
	}{
		{"a question", ping(8), "a1b2", false},
		{"the kernel's answer", ping(0), "a1b2", true},
		{"neither", []byte("something else"), "", false},
	} {
		if token, echoed := Question(c.frame); token != c.token || echoed != c.echoed {
			t.Errorf("%s: token %q, echoed %t", c.name, token, echoed)
		}
	}
	if got := Answer([]byte("…" + AnswerMark + "a1b2 rest")); got != "a1b2" {
		t.Errorf("the token of an answer is %q", got)
	}
}
