//go:build linux

package daemon

import (
	"errors"
	"testing"
	"time"

	"github.com/go-logr/logr/funcr"
	. "github.com/onsi/gomega"
)

func TestOnlyALongWaitIsAnError(t *testing.T) {
	var lines []string
	log := funcr.New(func(_, line string) { lines = append(lines, line) }, funcr.Options{})
	w := waitLog{log: log, message: "Waiting"}
	for second := range int64(200) {
		w.failed(errors.New("no bridge"), time.Unix(second, 0))
	}
	NewWithT(t).Expect(lines).To(HaveExactElements(
		ContainSubstring(`"reason"="no bridge"`), ContainSubstring(`"error"="no bridge"`)))
}
