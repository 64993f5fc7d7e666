package failurereason

import "testing"

func TestReasonsAreRecognized(t *testing.T) {
	for _, reason := range []string{
		"line ends with LF instead of CRLF",
		"request line ends with LF instead of CRLF",
		"obsolete header line folding (obs-fold)",
		"more than one empty line before the request",
		"control character in a header value",
		"control character in a chunk extension",
		"multiple Host headers",
		"Host header is not a valid host[:port]",
		"the request URI's authority is not host[:port]",
		"the authority is not a valid host[:port]",
		"Connection header must not list host",
		"content-length is not allowed in trailers",
		"trailers contain a header that is not allowed in trailers",
		"a chunk size is too long",
		"invalid whitespace after a chunk size",
		"chunk data is not followed by CRLF",
		":method contains lowercase letters",
	} {
		if !IsToleratedByEnvoy(reason) {
			t.Errorf("IsToleratedByEnvoy(%q) = false, want true", reason)
		}
	}
	if reason := "the Host header is missing"; IsToleratedByEnvoy(reason) {
		t.Errorf("IsToleratedByEnvoy(%q) = true, want false", reason)
	}
	for reason, want := range map[string]bool{
		"the external processor auth failed: EOF":                     true,
		"the external processor sent an immediate response":           true,
		"the response of the external processor auth exceeds a limit": false,
	} {
		if got := IsFromExternalProcessor(reason); got != want {
			t.Errorf("IsFromExternalProcessor(%q) = %t, want %t", reason, got, want)
		}
	}
}
