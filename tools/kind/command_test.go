package main

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestRetryJudgesACallByItsStart(t *testing.T) {
	errNotReady := errors.New("not ready")
	for name, c := range map[string]struct {
		readyAfter time.Duration
		want       error
	}{
		"ready during the first call": {readyAfter: time.Minute},
		"never ready":                 {readyAfter: time.Hour, want: errNotReady},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				slowCheck := func() error {
					defer time.Sleep(3 * time.Minute)
					if time.Since(began) < c.readyAfter {
						return errNotReady
					}
					return nil
				}
				if err := retry(2*time.Minute, slowCheck); !errors.Is(err, c.want) {
					t.Errorf("got %v, want %v", err, c.want)
				}
			})
		})
	}
}
