package listen

import (
	"errors"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestWaitsBrieflyForAPort(t *testing.T) {
	first, err := TCP("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	address := first.Addr().String()
	synctest.Test(t, func(t *testing.T) {
		if _, err := TCP(address); !errors.Is(err, syscall.EADDRINUSE) {
			t.Errorf("a port that stays open: got %v, want EADDRINUSE", err)
		}
		time.AfterFunc(time.Second, func() { _ = first.Close() })
		second, err := TCP(address)
		if err != nil {
			t.Fatalf("a port that is closed after a second: %v", err)
		}
		_ = second.Close()
	})
}
