package controlplane

import (
	networkingv1 "istio.io/api/networking/v1alpha3"

	"github.com/gowaypoint/gowaypoint/internal/demo/manifests"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	commonfaultv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/common/fault/v3"
	faultv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/fault/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
)

// faultConfig converts a VirtualService's fault injection to the configuration
// of Envoy's fault filter.
func faultConfig(in *networkingv1.HTTPFaultInjection) *faultv3.HTTPFault {
	out := &faultv3.HTTPFault{}
	if d := in.GetDelay(); d != nil {
		out.Delay = &commonfaultv3.FaultDelay{
			FaultDelaySecifier: &commonfaultv3.FaultDelay_FixedDelay{FixedDelay: d.GetFixedDelay()},
			Percentage:         fractionalPercent(d.GetPercentage()),
		}
	}
	if a := in.GetAbort(); a != nil {
		out.Abort = &faultv3.FaultAbort{
			ErrorType:  &faultv3.FaultAbort_HttpStatus{HttpStatus: uint32(a.GetHttpStatus())},
			Percentage: fractionalPercent(a.GetPercentage()), // an HTTP status fits in a uint32
		}
		if code, ok := manifests.GRPCStatus(a.GetGrpcStatus()); ok {
			out.Abort.ErrorType = &faultv3.FaultAbort_GrpcStatus{GrpcStatus: uint32(code)}
		}
	}
	return out
}

// fractionalPercent converts p to parts per million. A nil p means 100%.
func fractionalPercent(p *networkingv1.Percent) *typev3.FractionalPercent {
	const million = 10_000 // parts per million in one percent
	value := 100.0
	if p != nil {
		value = p.GetValue()
	}
	return &typev3.FractionalPercent{Numerator: uint32(value * million), Denominator: typev3.FractionalPercent_MILLION}
}

func directResponse(d *networkingv1.HTTPDirectResponse) *routev3.DirectResponseAction {
	out := &routev3.DirectResponseAction{Status: d.GetStatus()}
	switch b := d.GetBody().GetSpecifier().(type) {
	case *networkingv1.HTTPBody_String_:
		out.Body = &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: b.String_}}
	case *networkingv1.HTTPBody_Bytes:
		out.Body = &corev3.DataSource{Specifier: &corev3.DataSource_InlineBytes{InlineBytes: b.Bytes}}
	}
	return out
}
