package controller

import (
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/klog/v2"
)

// electionLogger returns the logger for client-go's leader election. When two replicas create or acquire the Lease at
// the same time, client-go logs an error in the replica that loses. That is expected, so this logger makes it an
// ordinary message.
func electionLogger(log klog.Logger) klog.Logger {
	if log.GetSink() == nil {
		return log
	}
	return log.WithSink(electionSink{log.WithCallDepth(1).GetSink()})
}

type electionSink struct{ klog.LogSink }

func (s electionSink) Error(err error, message string, keysAndValues ...any) {
	if apierrors.IsAlreadyExists(err) || apierrors.IsConflict(err) {
		s.LogSink.Info(0, "Another replica wrote the Lease first", keysAndValues...)
		return
	}
	s.LogSink.Error(err, message, keysAndValues...)
}

// Info adds a stack frame as Error does, so that the log names the right caller for both.
func (s electionSink) Info(level int, message string, keysAndValues ...any) {
	s.LogSink.Info(level, message, keysAndValues...)
}
