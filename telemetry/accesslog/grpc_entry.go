package accesslog

import (
	"crypto/tls"
	"net/netip"
	"strings"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	datav3 "github.com/envoyproxy/go-control-plane/envoy/data/accesslog/v3"
	grpcv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/grpc/v3"
	grpcstatsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/grpc_stats/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/timestamppb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
)

// newHTTPEntry converts the record of an HTTP request to the entry that Envoy
// would send to an access log service.
func newHTTPEntry(r *telemetry.Record, c *grpcv3.HttpGrpcAccessLogConfig) *datav3.HTTPAccessLogEntry {
	header := func(name string) string {
		v, _ := r.RequestHeader(name)
		return v
	}
	e := &datav3.HTTPAccessLogEntry{
		CommonProperties: commonEntryProperties(r, c.GetCommonConfig()),
		Request: &datav3.HTTPRequestProperties{
			RequestMethod:                 requestMethodProto(header(":method")),
			Scheme:                        cloneValidUTF8(header(":scheme")),
			Authority:                     cloneValidUTF8(header(":authority")),
			Path:                          cloneValidUTF8(header(":path")),
			UserAgent:                     cloneValidUTF8(header("user-agent")),
			Referer:                       cloneValidUTF8(header("referer")),
			ForwardedFor:                  cloneValidUTF8(header("x-forwarded-for")),
			RequestId:                     cloneValidUTF8(header("x-request-id")),
			OriginalPath:                  cloneValidUTF8(header("x-envoy-original-path")),
			RequestHeadersBytes:           uint64(telemetry.HeaderSize(r.RequestHeaders)),
			RequestBodyBytes:              r.BytesReceived,
			RequestHeaders:                selectHeaders(c.GetAdditionalRequestHeadersToLog(), r.RequestHeader),
			UpstreamHeaderBytesSent:       r.UpstreamHeaderBytesSent,
			DownstreamHeaderBytesReceived: r.HeaderBytesReceived,
		},
		Response: &datav3.HTTPResponseProperties{
			ResponseHeadersBytes:        uint64(telemetry.HeaderSize(r.ResponseHeaders)),
			ResponseBodyBytes:           r.BytesSent,
			ResponseHeaders:             selectHeaders(c.GetAdditionalResponseHeadersToLog(), r.ResponseHeader),
			ResponseTrailers:            selectHeaders(c.GetAdditionalResponseTrailersToLog(), r.ResponseTrailer),
			ResponseCodeDetails:         cloneValidUTF8(r.ResponseCodeDetails),
			UpstreamHeaderBytesReceived: r.UpstreamHeaderBytesReceived,
			DownstreamHeaderBytesSent:   r.HeaderBytesSent,
		},
	}
	switch r.Protocol {
	case telemetry.HTTP10:
		e.ProtocolVersion = datav3.HTTPAccessLogEntry_HTTP10
	case telemetry.HTTP11:
		e.ProtocolVersion = datav3.HTTPAccessLogEntry_HTTP11
	case telemetry.HTTP2:
		e.ProtocolVersion = datav3.HTTPAccessLogEntry_HTTP2
	}
	if r.ResponseCode != 0 {
		e.Response.ResponseCode = wrapperspb.UInt32(uint32(r.ResponseCode))
	}
	return e
}

// newTCPEntry converts the record of a TCP session to the entry that Envoy
// would send to an access log service.
func newTCPEntry(r *telemetry.Record, c *grpcv3.CommonGrpcAccessLogConfig) *datav3.TCPAccessLogEntry {
	return &datav3.TCPAccessLogEntry{
		CommonProperties:     commonEntryProperties(r, c),
		ConnectionProperties: &datav3.ConnectionProperties{ReceivedBytes: r.BytesReceived, SentBytes: r.BytesSent},
	}
}

func commonEntryProperties(r *telemetry.Record, c *grpcv3.CommonGrpcAccessLogConfig) *datav3.AccessLogCommon {
	p := &datav3.AccessLogCommon{
		DownstreamRemoteAddress:        addressProto(r.DownstreamRemote),
		DownstreamLocalAddress:         addressProto(r.DownstreamLocal),
		DownstreamDirectRemoteAddress:  addressProto(r.DownstreamRemote),
		TlsProperties:                  tlsProperties(r),
		StartTime:                      timestamppb.New(r.Start),
		Duration:                       durationProto(r.Duration),
		UpstreamRemoteAddress:          upstreamAddress(r),
		UpstreamCluster:                r.UpstreamCluster,
		ResponseFlags:                  responseFlagsProto(r.Flags),
		Metadata:                       metadataProto(r),
		RouteName:                      r.RouteName,
		UpstreamTransportFailureReason: cloneValidUTF8(r.UpstreamTransportFailureReason),
		UpstreamRequestAttemptCount:    uint32(r.Attempts),
		ConnectionTerminationDetails:   cloneValidUTF8(r.ConnectionTerminationDetails),
		StreamId:                       cloneValidUTF8(string(format.AppendStreamID(nil, r))),
		FilterStateObjects:             filterStateObjects(r, c.GetFilterStateObjectsToLog()),
		DownstreamWireBytesSent:        r.WireBytesSent,
		DownstreamWireBytesReceived:    r.WireBytesReceived,
		UpstreamWireBytesSent:          r.UpstreamWireBytesSent,
		UpstreamWireBytesReceived:      r.UpstreamWireBytesReceived,
		AccessLogType:                  accessLogType(r),
	}
	if r.DownstreamDirectRemote.IsValid() {
		p.DownstreamDirectRemoteAddress = addressProto(r.DownstreamDirectRemote)
	}
	if l := r.Link; l != nil && l.LocalText != "" {
		p.UpstreamLocalAddress = internalAddress(l.LocalText)
	} else if l != nil {
		p.UpstreamLocalAddress = addressProto(l.Local)
	}
	t := &r.Timing
	p.TimeToLastRxByte = durationProto(t.DownstreamLastRx.SinceStart())
	p.TimeToFirstUpstreamTxByte = durationProto(t.UpstreamFirstTx.SinceStart())
	p.TimeToLastUpstreamTxByte = durationProto(t.UpstreamLastTx.SinceStart())
	p.TimeToFirstUpstreamRxByte = durationProto(t.UpstreamFirstRx.SinceStart())
	p.TimeToLastUpstreamRxByte = durationProto(t.UpstreamLastRx.SinceStart())
	p.TimeToFirstDownstreamTxByte = durationProto(t.DownstreamFirstTx.SinceStart())
	p.TimeToLastDownstreamTxByte = durationProto(t.DownstreamLastTx.SinceStart())
	return p
}

func accessLogType(r *telemetry.Record) datav3.AccessLogType {
	switch {
	case r.NoChain:
		return datav3.AccessLogType_NotSet
	case r.Protocol == "":
		return datav3.AccessLogType_TcpConnectionEnd
	}
	return datav3.AccessLogType_DownstreamEnd
}

// cloneValidUTF8 returns a copy of s with invalid UTF-8 replaced, as protobuf
// string fields require. It always copies, because s may be a substring of the
// request's header block and would keep the whole block in memory.
func cloneValidUTF8(s string) string { return strings.Clone(strings.ToValidUTF8(s, "\uFFFD")) }

func selectHeaders(names []string, get func(string) (string, bool)) map[string]string {
	if len(names) == 0 {
		return nil
	}
	out := map[string]string{}
	for _, n := range names {
		if v, ok := get(strings.ToLower(n)); ok {
			out[strings.ToLower(n)] = cloneValidUTF8(v)
		}
	}
	return out
}

func durationProto(m telemetry.Millis) *durationpb.Duration {
	d, ok := m.Get()
	if !ok {
		return nil
	}
	return durationpb.New(max(d, time.Nanosecond)) // distinguishes zero from absent
}

func addressProto(a netip.AddrPort) *corev3.Address {
	if !a.IsValid() {
		return nil
	}
	return &corev3.Address{Address: &corev3.Address_SocketAddress{SocketAddress: &corev3.SocketAddress{
		Address:       a.Addr().String(),
		PortSpecifier: &corev3.SocketAddress_PortValue{PortValue: uint32(a.Port())},
	}}}
}

func upstreamAddress(r *telemetry.Record) *corev3.Address {
	if r.UpstreamInternal() {
		return internalAddress(r.UpstreamHost)
	}
	return addressProto(r.UpstreamAddress)
}

// internalAddress converts a string of the form envoy://listener/endpoint-id to
// an Envoy internal address.
func internalAddress(text string) *corev3.Address {
	listener, id, _ := strings.Cut(strings.TrimPrefix(text, "envoy://"), "/")
	return &corev3.Address{
		Address: &corev3.Address_EnvoyInternalAddress{EnvoyInternalAddress: &corev3.EnvoyInternalAddress{
			AddressNameSpecifier: &corev3.EnvoyInternalAddress_ServerListenerName{ServerListenerName: listener},
			EndpointId:           id,
		}},
	}
}

func tlsProperties(r *telemetry.Record) *datav3.TLSProperties {
	if r.TLS == nil || r.TLS.State == nil {
		if r.RequestedServerName == "" {
			return nil
		}
		return &datav3.TLSProperties{TlsSniHostname: cloneValidUTF8(r.RequestedServerName)}
	}
	p := &datav3.TLSProperties{
		TlsSniHostname:            cloneValidUTF8(r.RequestedServerName),
		TlsCipherSuite:            wrapperspb.UInt32(uint32(r.TLS.State.CipherSuite)),
		PeerCertificateProperties: &datav3.TLSProperties_CertificateProperties{},
	}
	switch r.TLS.State.Version {
	case tls.VersionTLS12:
		p.TlsVersion = datav3.TLSProperties_TLSv1_2
	case tls.VersionTLS13:
		p.TlsVersion = datav3.TLSProperties_TLSv1_3
	}
	if r.LocalPrincipal != "" {
		p.LocalCertificateProperties = &datav3.TLSProperties_CertificateProperties{
			SubjectAltName: []*datav3.TLSProperties_CertificateProperties_SubjectAltName{uriSAN(r.LocalPrincipal)},
		}
	}
	if c := r.TLS.Peer(); c != nil {
		p.PeerCertificateProperties.Subject = c.Subject.String()
		for _, u := range c.URIs {
			p.PeerCertificateProperties.SubjectAltName = append(p.PeerCertificateProperties.SubjectAltName,
				uriSAN(u.String()))
		}
	}
	return p
}

func uriSAN(uri string) *datav3.TLSProperties_CertificateProperties_SubjectAltName {
	return &datav3.TLSProperties_CertificateProperties_SubjectAltName{
		San: &datav3.TLSProperties_CertificateProperties_SubjectAltName_Uri{Uri: uri},
	}
}

func metadataProto(r *telemetry.Record) *corev3.Metadata {
	m := &corev3.Metadata{}
	for name, s := range r.MetadataNamespaces {
		if m.FilterMetadata == nil {
			m.FilterMetadata = map[string]*structpb.Struct{}
		}
		// s is reused for the next request.
		m.FilterMetadata[name] = proto.Clone(s).(*structpb.Struct)
	}
	if m.FilterMetadata == nil {
		return nil
	}
	return m
}

// filterStateObjects returns the protobuf form of the filter state objects with
// the given keys. A peer becomes a Struct and a string becomes a StringValue.
// Objects without a protobuf form are omitted, as in Envoy.
func filterStateObjects(r *telemetry.Record, keys []string) map[string]*anypb.Any {
	out := map[string]*anypb.Any{}
	for _, key := range keys {
		m := filterStateObject(r, key)
		if m == nil {
			continue
		}
		if a, err := anypb.New(m); err == nil {
			out[key] = a
		}
	}
	return out
}

// filterStateObject returns the protobuf form of the filter state object with
// the given key, or nil if the object is absent or has no protobuf form.
func filterStateObject(r *telemetry.Record, key string) proto.Message {
	if p, isPeer := r.StatePeer(key); isPeer {
		if p == nil {
			return nil
		}
		return p.Struct()
	}
	if telemetry.StateIsAddress(key) {
		return nil
	}
	if key == telemetry.GRPCStatsKey {
		if r.RequestMessages+r.ResponseMessages == 0 {
			return nil
		}
		return &grpcstatsv3.FilterObject{
			RequestMessageCount:  r.RequestMessages,
			ResponseMessageCount: r.ResponseMessages,
		}
	}
	if v, ok := r.StateText(key); ok {
		return wrapperspb.String(cloneValidUTF8(v))
	}
	return nil
}

func responseFlagsProto(flags telemetry.Flags) *datav3.ResponseFlags {
	if flags == 0 {
		return nil
	}
	f := &datav3.ResponseFlags{
		FailedLocalHealthcheck:           flags.Has(telemetry.FlagFailedLocalHealthCheck),
		NoHealthyUpstream:                flags.Has(telemetry.FlagNoHealthyUpstream),
		UpstreamRequestTimeout:           flags.Has(telemetry.FlagUpstreamRequestTimeout),
		LocalReset:                       flags.Has(telemetry.FlagLocalReset),
		UpstreamRemoteReset:              flags.Has(telemetry.FlagUpstreamRemoteReset),
		UpstreamConnectionFailure:        flags.Has(telemetry.FlagUpstreamConnectionFailure),
		UpstreamConnectionTermination:    flags.Has(telemetry.FlagUpstreamConnectionTermination),
		UpstreamOverflow:                 flags.Has(telemetry.FlagUpstreamOverflow),
		NoRouteFound:                     flags.Has(telemetry.FlagNoRouteFound),
		DelayInjected:                    flags.Has(telemetry.FlagDelayInjected),
		FaultInjected:                    flags.Has(telemetry.FlagFaultInjected),
		RateLimited:                      flags.Has(telemetry.FlagRateLimited),
		RateLimitServiceError:            flags.Has(telemetry.FlagRateLimitServiceError),
		DownstreamConnectionTermination:  flags.Has(telemetry.FlagDownstreamConnectionTermination),
		UpstreamRetryLimitExceeded:       flags.Has(telemetry.FlagUpstreamRetryLimitExceeded),
		StreamIdleTimeout:                flags.Has(telemetry.FlagStreamIdleTimeout),
		InvalidEnvoyRequestHeaders:       flags.Has(telemetry.FlagInvalidEnvoyRequestHeaders),
		DownstreamProtocolError:          flags.Has(telemetry.FlagDownstreamProtocolError),
		UpstreamMaxStreamDurationReached: flags.Has(telemetry.FlagUpstreamMaxStreamDurationReached),
		ResponseFromCacheFilter:          flags.Has(telemetry.FlagResponseFromCacheFilter),
		NoFilterConfigFound:              flags.Has(telemetry.FlagNoFilterConfigFound),
		DurationTimeout:                  flags.Has(telemetry.FlagDurationTimeout),
		UpstreamProtocolError:            flags.Has(telemetry.FlagUpstreamProtocolError),
		NoClusterFound:                   flags.Has(telemetry.FlagNoClusterFound),
		OverloadManager:                  flags.Has(telemetry.FlagOverloadManagerTerminated),
		DnsResolutionFailure:             flags.Has(telemetry.FlagDNSResolutionFailed),
		DownstreamRemoteReset:            flags.Has(telemetry.FlagDownstreamRemoteReset),
	}
	if flags.Has(telemetry.FlagUnauthorizedExternalService) {
		f.UnauthorizedDetails = &datav3.ResponseFlags_Unauthorized{
			Reason: datav3.ResponseFlags_Unauthorized_EXTERNAL_SERVICE,
		}
	}
	return f
}
