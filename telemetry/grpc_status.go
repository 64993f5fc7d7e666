package telemetry

import (
	"strconv"

	"google.golang.org/grpc/codes"
)

// GRPCStatus is an optional gRPC status code. It stores the code plus one, so
// that the zero value means that there is no status.
type GRPCStatus int32

// MalformedGRPC represents a grpc-status header that is not a number. It has no
// code. Istio's metrics distinguish a malformed status from a missing one.
const MalformedGRPC GRPCStatus = -1

// GRPC returns the GRPCStatus for the given gRPC status code.
func GRPC(code uint32) GRPCStatus { return GRPCStatus(code) + 1 }

// Code returns the numeric gRPC status code of a response, such as 0 for OK.
// The result ok is false if the response's grpc-status was missing or
// malformed.
func (s GRPCStatus) Code() (code int, ok bool) { return int(s) - 1, s > 0 }

// malformedGRPCCode is the code that Envoy reports for a grpc-status header
// that is not a number.
const malformedGRPCCode = -1

// GRPCCode returns the gRPC status code that logs and CEL expressions see. This
// is the response's grpc-status, whether or not the request was a gRPC request,
// or -1 if that value is not a number. Without a grpc-status, the code is
// derived from the HTTP status with [HTTPToGRPC]. ok is false if there was no
// response.
func (r *Record) GRPCCode() (code int, ok bool) {
	if code, ok := r.GRPCStatus.Code(); ok {
		return code, true
	}
	if r.GRPCStatus == MalformedGRPC {
		return malformedGRPCCode, true
	}
	for _, h := range [...]Headers{r.ResponseTrailers, r.ResponseHeaders} {
		if v, found := getHeader(h, "grpc-status"); found && v != "" {
			code, err := strconv.ParseUint(v, 10, 30)
			if err != nil {
				return malformedGRPCCode, true
			}
			return int(code), true
		}
	}
	if r.ResponseCode == 0 {
		return 0, false
	}
	return HTTPToGRPC(r.ResponseCode), true
}

// ServerError reports whether the gRPC status code indicates a server-side
// failure. Envoy uses the same classification when it tags spans.
func ServerError(code int) bool {
	switch codes.Code(code) {
	case codes.Unknown, codes.DeadlineExceeded, codes.ResourceExhausted, codes.Unimplemented,
		codes.Internal, codes.Unavailable, codes.DataLoss:
		return true
	}
	return false
}

// HTTPToGRPC returns the gRPC status code for an HTTP status code, as defined
// by "HTTP to gRPC Status Code Mapping" in the gRPC specification.
func HTTPToGRPC(code int) int {
	switch code {
	case 400:
		return int(codes.Internal)
	case 401:
		return int(codes.Unauthenticated)
	case 403:
		return int(codes.PermissionDenied)
	case 404:
		return int(codes.Unimplemented)
	case 429, 502, 503, 504:
		return int(codes.Unavailable)
	}
	return int(codes.Unknown)
}
