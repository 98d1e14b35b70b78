package peer

import "bytes"

// Question looks for a client's test message in a captured frame. It returns the message's token (Flow.Token), which
// follows the prefix QuestionMark, or "" if the frame has no such message. inEchoReply is true if the message is in an
// ICMP echo reply, which repeats the payload of the request.
func Question(frame []byte) (token string, inEchoReply bool) {
	at := bytes.Index(frame, []byte(QuestionMark))
	if at < 0 {
		return "", false
	}
	return tokenAt(frame[at+len(QuestionMark):]), isEchoReply(frame, at)
}

// Answer looks for a server's answer to a test message in a captured frame. It returns the answer's token (Flow.Token),
// which follows the prefix AnswerMark, or "" if the frame has no such answer.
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

// isEchoReply reports whether a captured frame holds an ICMP or ICMPv6 echo reply. payloadOffset is the position of the
// echo data in the frame. The function checks the IP and ICMP headers directly before that position.
func isEchoReply(frame []byte, payloadOffset int) bool {
	const icmp, ip4, ip6 = 8, 20, 40 // header lengths in bytes
	const protoICMP, protoICMPv6 = 1, 58
	if payloadOffset < icmp+ip4 {
		return false
	}
	kind := frame[payloadOffset-icmp]
	h4 := frame[payloadOffset-icmp-ip4:]
	if h4[0] == 0x45 && h4[9] == protoICMP && kind == 0 {
		return true
	}
	if payloadOffset < icmp+ip6 {
		return false
	}
	h6 := frame[payloadOffset-icmp-ip6:]
	return h6[0]>>4 == 6 && h6[6] == protoICMPv6 && kind == 129
}
