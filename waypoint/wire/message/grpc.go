package message

import "strings"

// IsGRPC reports whether contentType denotes gRPC. It returns false for
// gRPC-Web.
func IsGRPC(contentType string) bool {
	rest, ok := strings.CutPrefix(contentType, "application/grpc")
	return ok && (rest == "" || rest[0] == '+' || rest[0] == ';')
}

// GRPCStatusFromHTTP returns the grpc-status for a response that has only an
// HTTP status. It uses the same mapping as Envoy.
func GRPCStatusFromHTTP(status int) int {
	switch status {
	case 400:
		return 13 // INTERNAL
	case 401:
		return 16 // UNAUTHENTICATED
	case 403:
		return 7 // PERMISSION_DENIED
	case 404:
		return 12 // UNIMPLEMENTED
	case 429, 502, 503, 504:
		return 14 // UNAVAILABLE
	default:
		return 2 // UNKNOWN
	}
}

// HTTPStatusFromGRPC returns the HTTP status that corresponds to a grpc-status.
// It returns 500 for an unknown code.
func HTTPStatusFromGRPC(code int) int {
	statuses := [...]int{200, 499, 500, 400, 504, 404, 409, 403, 429, 400, 409, 400, 501, 500, 503, 500, 401}
	if code < 0 || code >= len(statuses) {
		return 500
	}
	return statuses[code]
}

// EncodeGRPCMessage percent-encodes text for the grpc-message header. Printable
// ASCII characters other than "%" are left unchanged.
func EncodeGRPCMessage[T string | []byte](text T) string {
	const hex = "0123456789ABCDEF"
	var b []byte
	for i := 0; i < len(text); i++ {
		if c := text[i]; c >= ' ' && c <= '~' && c != '%' {
			b = append(b, c)
		} else {
			b = append(b, '%', hex[c>>4], hex[c&15])
		}
	}
	return string(b)
}
