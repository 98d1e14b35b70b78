package sim

// Cause is the reason for the verdict of a Result. The zero value means that the verdict needs no explanation, or that
// the packet was lost for an unknown reason. Use World.Traced to find the step at which a packet was dropped.
type Cause string

// The values of Result.Cause.
const (
	CauseNoAddress   Cause = "no-address"   // one end has no address of the needed family
	CauseNotRunning  Cause = "not-running"  // the client does not run
	CauseClosed      Cause = "closed"       // the connection was closed before
	CauseSendFailed  Cause = "send-failed"  // the client's kernel refused to send, for example for lack of a route
	CauseDenied      Cause = "denied"       // policies dropped it; see Result.Denied
	CauseTooBig      Cause = "too-big"      // the client received an ICMP "packet too big" error
	CauseWrongSource Cause = "wrong-source" // the reply came from an address or a port that was not dialled
	CauseNoResponse  Cause = "no-response"  // the connection was accepted, but its HTTP or DNS request got no response
	CausePortClosed  Cause = "port-closed"  // the Pod is starting or has stopped; see Result.Gap
	CauseLostFIN     Cause = "lost-fin"     // the verdict is Unclosed
)

// Unsent reports whether the cause means that no packet was sent, because the client is not running or one end has no
// suitable address.
func (c Cause) Unsent() bool { return c == CauseNoAddress || c == CauseNotRunning }

// setCause replaces r.Cause and r.Note. It clears r.Denied and r.Gap, which describe the previous cause.
func (r *Result) setCause(cause Cause, note string) {
	r.Cause = cause
	r.Note = note
	r.Denied = nil
	r.Gap = nil
}
