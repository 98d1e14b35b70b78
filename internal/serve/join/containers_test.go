package join

import (
	"io"
	"testing"
	"testing/synctest"
	"time"
)

// A session must stay open until the client's input has ended, because the client could otherwise lose the output.
func TestSessionAwaitsTheEndOfInput(t *testing.T) {
	for _, c := range []struct {
		name        string
		tty         bool
		closesAfter time.Duration
		want        time.Duration
	}{
		{"the input ends late", false, inputGrace / 2, inputGrace / 2},
		{"the input stays open", false, time.Hour, inputGrace},
		{"a terminal", true, time.Hour, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				stdin, client := io.Pipe()
				defer client.Close()
				defer time.AfterFunc(c.closesAfter, func() { client.Close() }).Stop()
				began := time.Now()
				awaitEndOfInput(stdin, c.tty)
				if waited := time.Since(began); waited != c.want {
					t.Errorf("waited for %s, want %s", waited, c.want)
				}
			})
		})
	}
}
