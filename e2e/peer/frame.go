package peer

import "bytes"

// Question returns the token after QuestionMark in a captured frame, or "" if there is none. echoed is true if the
// frame is an ICMP echo reply, which repeats the payload of the request.
func Question(frame []byte) (token string, echoed bool) {
	at := bytes.Index(frame, []byte(QuestionMark))
	if at < 0 {
		return "", false
	}
	return tokenAt(frame[at+len(QuestionMark):]), isEchoReply(frame, at)
}

// Answer returns the token after AnswerMark in a captured frame, or "" if there is none.
func Answer(frame []byte) string {
	at := bytes.Index(frame, []byte(AnswerMark))
	if at < 0 {
		return ""
	}
	return tokenAt(frame[at+len(AnswerMark):])
}

func tokenAt(b []byte) string {
	end := bytes.IndexFunc(b, func(r rune) bool { return (r < '0' || r > '9') && (r < 'a' || r > 'z') })
	if end < 0 {
		end = len(b)
	}
	return string(b[:end])
}

// isEchoReply reports whether the offset payload in frame is directly preceded by the IP and ICMP headers of an echo
// reply.
func isEchoReply(frame []byte, payload int) bool {
	const icmp, ip4, ip6 = 8, 20, 40 // header lengths in bytes
	const protoICMP, protoICMPv6 = 1, 58
	if payload < icmp+ip4 {
		return false
	}
	kind := frame[payload-icmp]
	h4 := frame[payload-icmp-ip4:]
	if h4[0] == 0x45 && h4[9] == protoICMP && kind == 0 {
		return true
	}
	if payload < icmp+ip6 {
		return false
	}
	h6 := frame[payload-icmp-ip6:]
	return h6[0]>>4 == 6 && h6[6] == protoICMPv6 && kind == 129
}
