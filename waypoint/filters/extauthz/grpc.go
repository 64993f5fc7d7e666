package extauthz

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/rpc"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
)

// grpcService is envoy.service.auth.v3.Authorization.
type grpcService struct {
	*rpc.Service
	timeout time.Duration // 0: none
}

const method = "/envoy.service.auth.v3.Authorization/Check"

func newGRPCService(c *corev3.GrpcService) (*grpcService, error) {
	s, err := rpc.NewService(c)
	return &grpcService{s, xdsvalue.Duration(c.GetTimeout(), defaultTimeout)}, wrap("grpc_service", err)
}

func (s *grpcService) name() string { return s.Cluster }

func (s *grpcService) check(x *filter.Exchange, f *httpFilter, q *question) (*answer, error) {
	r := &servicev3.CheckResponse{}
	err := callout.Wait(x, s.timeout, func(ctx context.Context) error {
		return s.Call(ctx, f.Clusters, method, f.check(x, q), r, x.Trace)
	})
	if err != nil {
		return nil, err
	}
	return read(r), nil
}

// read takes the answer apart. Only status code 0 lets the request pass; an answer without a status has it, as in Envoy.
func read(r *servicev3.CheckResponse) *answer {
	a := &answer{metadata: cmp.Or(r.GetOkResponse().GetDynamicMetadata(), r.GetDynamicMetadata())}
	switch {
	case r.GetStatus().GetCode() == 0:
		ok := r.GetOkResponse()
		a.outcome = allowed
		var known bool
		a.request = requestHeaders(ok.GetHeaders())
		a.response, known = responseHeaders(ok.GetResponseHeadersToAdd())
		a.unknownAction = !known
		a.remove, a.setQuery, a.removeQuery = ok.GetHeadersToRemove(), ok.GetQueryParametersToSet(), ok.GetQueryParametersToRemove()
	case r.GetErrorResponse() != nil:
		e := r.GetErrorResponse()
		a.outcome, a.why = failed, "it returned an error response"
		a.status, a.body, a.reply = int(e.GetStatus().GetCode()), e.GetBody(), replyHeaders(e.GetHeaders())
	default:
		d := r.GetDeniedResponse()
		a.outcome = denied
		a.status, a.body, a.reply = int(d.GetStatus().GetCode()), d.GetBody(), replyHeaders(d.GetHeaders())
	}
	return a
}

// requestHeaders reads what the request gets. As in Envoy 1.40 append_action is not looked at: without the older append a header is set.
func requestHeaders(list []*corev3.HeaderValueOption) (out []mutation) {
	for _, o := range list {
		m := newMutation(o, corev3.HeaderValueOption_OVERWRITE_IF_EXISTS_OR_ADD)
		m.join = o.GetAppend().GetValue()
		out = append(out, m)
	}
	return out
}

// replyHeaders reads what an answer to the client gets. Envoy leaves out what is to be appended: there is nothing yet.
func replyHeaders(list []*corev3.HeaderValueOption) (out []mutation) {
	for _, o := range list {
		if !o.GetAppend().GetValue() {
			out = append(out, newMutation(o, corev3.HeaderValueOption_APPEND_IF_EXISTS_OR_ADD))
		}
	}
	return out
}

// responseHeaders reads what the endpoint's answer gets; known: there is no append_action among them that makes no sense.
func responseHeaders(list []*corev3.HeaderValueOption) (out []mutation, known bool) {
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

func newMutation(o *corev3.HeaderValueOption, action corev3.HeaderValueOption_HeaderAppendAction) mutation {
	return mutation{name: strings.ToLower(o.GetHeader().GetKey()), value: callout.Text(o.GetHeader()), action: action}
}
