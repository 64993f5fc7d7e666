package extauthz

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster/rpc"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
)

// grpcService is a client of the gRPC service
// envoy.service.auth.v3.Authorization.
type grpcService struct {
	*rpc.GRPCService
	timeout time.Duration // 0 means no timeout
}

const grpcCheckMethodPath = "/envoy.service.auth.v3.Authorization/Check"

func newGRPCService(c *corev3.GrpcService) (*grpcService, error) {
	s, err := rpc.NewService(c)
	return &grpcService{s, xdsvalue.Timeout(c.GetTimeout(), defaultTimeout)}, wrapFieldError("grpc_service", err)
}

func (s *grpcService) clusterName() string { return s.Cluster }

func (s *grpcService) check(x *filter.Exchange, f *httpFilter, p *authzCallParams) (*checkResult, error) {
	r := &servicev3.CheckResponse{}
	err := callout.CallExternalService(x, s.timeout, func(ctx context.Context) error {
		return s.Call(ctx, f.Clusters, grpcCheckMethodPath, f.buildCheckRequest(x, p), r, x.InjectTrace)
	})
	if err != nil {
		return nil, err
	}
	return parseCheckResponse(r), nil
}

// parseCheckResponse converts a gRPC response to a checkResult. Only status
// code 0 allows the request. As in Envoy, a response without a status has code 0.
func parseCheckResponse(r *servicev3.CheckResponse) *checkResult {
	a := &checkResult{metadata: cmp.Or(r.GetOkResponse().GetDynamicMetadata(), r.GetDynamicMetadata())}
	switch {
	case r.GetStatus().GetCode() == 0:
		ok := r.GetOkResponse()
		a.outcome = outcomeAllowed
		var known bool
		a.requestHeaders = parseRequestHeaderMutations(ok.GetHeaders())
		a.responseHeaders, known = parseResponseHeaderMutations(ok.GetResponseHeadersToAdd())
		a.hasUnknownAppendAction = !known
		a.removeHeaders = ok.GetHeadersToRemove()
		a.queryParamsToSet = ok.GetQueryParametersToSet()
		a.queryParamsToRemove = ok.GetQueryParametersToRemove()
	case r.GetErrorResponse() != nil:
		e := r.GetErrorResponse()
		a.outcome = outcomeError
		a.errorReason = "it returned an error response"
		a.status = int(e.GetStatus().GetCode())
		a.body = e.GetBody()
		a.localReplyHeaders = parseReplyHeaders(e.GetHeaders())
	default:
		d := r.GetDeniedResponse()
		a.outcome = outcomeDenied
		a.status = int(d.GetStatus().GetCode())
		a.body = d.GetBody()
		a.localReplyHeaders = parseReplyHeaders(d.GetHeaders())
	}
	return a
}

// parseRequestHeaderMutations converts the headers that a gRPC authorization
// service wants to add to an allowed request. As in Envoy 1.40, append_action
// is ignored, and a header is overwritten unless the deprecated append field is
// true.
func parseRequestHeaderMutations(list []*corev3.HeaderValueOption) (out []headerMutation) {
	for _, o := range list {
		m := newMutation(o, corev3.HeaderValueOption_OVERWRITE_IF_EXISTS_OR_ADD)
		m.appendToExistingValue = o.GetAppend().GetValue()
		out = append(out, m)
	}
	return out
}

// parseReplyHeaders converts the headers that a gRPC authorization service
// wants to send to a denied client. As in Envoy, it drops headers that have the
// append field set, because a new local reply has no header to append to.
func parseReplyHeaders(list []*corev3.HeaderValueOption) (out []headerMutation) {
	for _, o := range list {
		if !o.GetAppend().GetValue() {
			out = append(out, newMutation(o, corev3.HeaderValueOption_APPEND_IF_EXISTS_OR_ADD))
		}
	}
	return out
}

// parseResponseHeaderMutations converts the headers that a gRPC authorization
// service wants to add to the upstream response. It skips headers with an
// unknown append_action. The second result is false if it skipped any.
func parseResponseHeaderMutations(list []*corev3.HeaderValueOption) (out []headerMutation, known bool) {
	known = true
	for _, o := range list {
		action := o.GetAppendAction()
		switch {
		case o.GetAppend() != nil && !o.GetAppend().GetValue():
			action = corev3.HeaderValueOption_OVERWRITE_IF_EXISTS_OR_ADD
		case o.GetAppend() != nil:
			action = corev3.HeaderValueOption_APPEND_IF_EXISTS_OR_ADD
		case action < 0 || action > corev3.HeaderValueOption_OVERWRITE_IF_EXISTS:
			known = false
			continue
		}
		out = append(out, newMutation(o, action))
	}
	return out, known
}

func newMutation(o *corev3.HeaderValueOption, action corev3.HeaderValueOption_HeaderAppendAction) headerMutation {
	return headerMutation{
		name:   strings.ToLower(o.GetHeader().GetKey()),
		value:  callout.HeaderValue(o.GetHeader()),
		action: action,
	}
}
