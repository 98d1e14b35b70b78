package escape

import (
	"os/exec"
	"testing"
)

func TestText(t *testing.T) {
	for in, want := range map[string]string{
		"größe ✓\n\tb": "größe ✓\n\tb", "a\x1b[2Jb": `a\x1b[2Jb`, "a\rb\u009b": `a\rb\u009b`, "a\u202eb": `a\u202eb`,
		"\x9b": "\ufffd",
	} {
		if got := Text(in); got != want {
			t.Errorf("%q: found %q, want %q", in, got, want)
		}
	}
	if got := Line("a\nb"); got != `a\nb` {
		t.Errorf("found %q", got)
	}
}

// bash must read each quoted word back as the original string.
func TestWord(t *testing.T) {
	if got := Word("a/b-1.scenario"); got != "a/b-1.scenario" {
		t.Errorf("found %s", got)
	}
	for _, in := range []string{"my file", "it's", "$(echo x);`echo y`", "a\n'b\x1b\\1", "*", "~"} {
		out, err := exec.Command("bash", "-c", "printf %s "+Word(in)).Output()
		if err != nil || string(out) != in || Line(Word(in)) != Word(in) {
			t.Errorf("%q: %s is read as %q (%v)", in, Word(in), out, err)
		}
	}
}
