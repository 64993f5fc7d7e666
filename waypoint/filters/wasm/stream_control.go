package wasm

import "github.com/gowaypoint/gowaypoint/waypoint/filters/callout"

// continueStream implements proxy_continue_stream, which resumes a request or
// response that the plugin has paused.
func continueStream(in *moduleInstance, a []uint64) abiStatus {
	s, streamType := in.currentStream, a[0]
	switch {
	case streamType > 3:
		return statusBadArgument
	case streamType > directionResponse:
		return statusUnimplemented // TCP stream types
	case s != nil:
		s.stateByDirection[streamType].resumedByPlugin = true
		s.wakeUp()
	}
	return statusOK
}

// closeStream implements proxy_close_stream, which ends the request without a
// response from the plugin. The client gets a 503.
func closeStream(in *moduleInstance, a []uint64) abiStatus {
	s, streamType := in.currentStream, a[0]
	switch {
	case streamType > 3:
		return statusBadArgument
	case streamType <= directionResponse && s != nil:
		s.closeRequested = true // closes both directions, as in Envoy
		s.wakeUp()
	}
	return statusOK
}

func clearRouteCache(in *moduleInstance, _ []uint64) abiStatus {
	if s := in.currentStream; s != nil && s.synchronous && !s.inLogPhase {
		s.exchange.ClearRoute()
	}
	return statusOK
}

// sendLocalResponse implements proxy_send_local_response.
func sendLocalResponse(in *moduleInstance, a []uint64) abiStatus {
	details := in.readBytes(a[1], a[2])
	body := in.readBytes(a[3], a[4])
	packed := in.readBytes(a[5], a[6])
	added, ok := decodeHeaderPairs(packed)
	status := a[0]
	if !ok || status < 200 || status > 599 {
		return statusBadArgument
	}
	s := in.currentStream
	if s == nil || s.inLogPhase || s.finished {
		return statusOK // as in Envoy
	}
	if !in.reserveHeaders(len(details) + len(body) + len(packed)) {
		return statusInternalFailure
	}
	var headers []string
	for _, h := range added {
		headers = callout.AppendHeader(headers, h[0], h[1])
	}
	s.pendingLocalReply = newLocalReply(in.plugin, int(status), string(details), string(body), headers,
		uint32(a[7])) // 32-bit arguments
	s.wakeUp()
	return statusOK
}
