package boundary

import (
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// The bounds of the delay before a failed API write is retried. If the server did not respond, the maximum is
// backoffNoAnswer instead of backoffMax, so that the write is retried soon after the server is back.
const (
	backoffMin      = 5 * time.Second
	backoffMax      = 300 * time.Second
	backoffNoAnswer = 20 * time.Second
)

// Backoff returns the delay before retrying an API write that failed with err. Pass 0 as previousDelay after the first
// failure. The delay starts at 5 s and doubles up to 300 s. The limit is only 20 s if the API server timed out, was
// unavailable or could not be reached.
func Backoff(previousDelay time.Duration, err error) time.Duration {
	limit := backoffMax
	switch apierrors.ReasonForError(err) {
	case metav1.StatusReasonUnknown, metav1.StatusReasonTimeout, metav1.StatusReasonServerTimeout,
		metav1.StatusReasonServiceUnavailable:
		limit = backoffNoAnswer
	}
	return min(max(2*previousDelay, backoffMin), limit)
}
