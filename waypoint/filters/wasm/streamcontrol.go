package wasm

import "github.com/gowaypoint/gowaypoint/waypoint/filters/callout"

// goOn is proxy_continue_stream: a message that the plugin has paused goes on.
func continueStream(in *instance, a []uint64) abiStatus {
	s, streamType := in.currentStream, a[0]
	switch {
	case streamType > 3:
		return statusBadArgument
	case streamType > dirResponse:
		return statusUnimplemented // TCP
	case s != nil:
		s.messages[streamType].resumed = true
		s.wakeUp()
	}
	return statusOK
}

// closeStream ends the request without an answer.
func closeStream(in *instance, a []uint64) abiStatus {
	s, streamType := in.currentStream, a[0]
	switch {
	case streamType > 3:
		return statusBadArgument
	case streamType <= dirResponse && s != nil:
		s.closeRequested = true // both sides, whichever it names: as in Envoy
		s.wakeUp()
	}
	return statusOK
}

func clearRouteCache(in *instance, _ []uint64) abiStatus {
	if s := in.currentStream; s != nil && s.ownsExchange && !s.logging {
		s.x.ClearRoute()
	}
	return statusOK
}

// answerItself is proxy_send_local_response.
func sendLocalResponse(in *instance, a []uint64) abiStatus {
	details := in.readBytes(a[1], a[2])
	body := in.readBytes(a[3], a[4])
	packed := in.readBytes(a[5], a[6])
	added, ok := decodePairs(packed)
	status := a[0]
	if !ok || status < 200 || status > 599 {
		return statusBadArgument
	}
	s := in.currentStream
	if s == nil || s.logging || s.finished {
		return statusOK // Envoy says so, too
	}
	if !in.reserveAddedBytes(len(details) + len(body) + len(packed)) {
		return statusInternalFailure
	}
	var headers []string
	for _, h := range added {
		headers = callout.AppendHeader(headers, h[0], h[1])
	}
	s.reply = newLocalReply(in.plugin, int(status), string(details), string(body), headers,
		uint32(a[7])) //nolint:gosec // they have 32 bits
	s.wakeUp()
	return statusOK
}
