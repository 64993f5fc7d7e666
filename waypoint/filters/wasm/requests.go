package wasm

import "github.com/gowaypoint/gowaypoint/waypoint/filters/callout"

// goOn is proxy_continue_stream: a message that the plugin has paused goes on.
func goOn(in *instance, a []uint64) result {
	s, which := in.current, a[0]
	switch {
	case which > 3:
		return statusBadArgument
	case which > response:
		return statusUnimplemented // TCP
	case s != nil:
		s.sides[which].resumed = true
		s.wakeUp()
	}
	return statusOK
}

// closeStream ends the request without an answer.
func closeStream(in *instance, a []uint64) result {
	s, which := in.current, a[0]
	switch {
	case which > 3:
		return statusBadArgument
	case which <= response && s != nil:
		s.closed = true // both sides, whichever it names: as in Envoy
		s.wakeUp()
	}
	return statusOK
}

func clearRoute(in *instance, _ []uint64) result {
	if s := in.current; s != nil && s.here && !s.logging {
		s.x.ClearRoute()
	}
	return statusOK
}

// answerItself is proxy_send_local_response.
func answerItself(in *instance, a []uint64) result {
	details := in.bytes(a[1], a[2])
	body := in.bytes(a[3], a[4])
	packed := in.bytes(a[5], a[6])
	added, ok := readPairs(packed)
	status := a[0]
	if !ok || status < 200 || status > 599 {
		return statusBadArgument
	}
	s := in.current
	if s == nil || s.logging || s.over {
		return statusOK // Envoy says so, too
	}
	if !in.keep(len(details) + len(body) + len(packed)) {
		return statusInternalFailure
	}
	var headers []string
	for _, h := range added {
		headers = callout.AppendLine(headers, h[0], h[1])
	}
	s.reply = answered(in.p, int(status), string(details), string(body), headers, uint32(a[7])) //nolint:gosec // they have 32 bits
	s.wakeUp()
	return statusOK
}
