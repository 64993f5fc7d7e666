package lua

import (
	"cmp"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/lua/vm"
)

// metadataMethods returns the Lua methods of a read-only metadata object.
func metadataMethods() vm.NativeFuncsByName {
	of := selfUserdata[*structpb.Struct]
	return vm.NativeFuncsByName{
		"get": func(t *vm.Thread) int {
			return t.Return(metadataValueToLua(t, of(t).GetFields()[t.CheckString(2)]))
		},
		"__pairs": func(t *vm.Thread) int { return pushStructIterator(t, of(t)) },
	}
}

func routeMethods() vm.NativeFuncsByName {
	return vm.NativeFuncsByName{
		"metadata": func(t *vm.Thread) int {
			return runningScriptCall(t).pushObject(t, metadataClass, selfUserdata[*structpb.Struct](t))
		},
	}
}

// pushStructIterator pushes a Lua iterator over a copy of s.
func pushStructIterator(t *vm.Thread, s *structpb.Struct) int {
	return t.Return(t.NewFunction(vm.NextTableEntry), structToLua(t, cmp.Or(s, &structpb.Struct{})), vm.Value{})
}

func dynamicMetadataMethods() vm.NativeFuncsByName {
	return vm.NativeFuncsByName{
		"get": func(t *vm.Thread) int {
			return t.Return(structToLua(t,
				selfInvocation(t).exchange.Metadata.NamespaceAsStruct(t.CheckString(2))))
		},
		"set": func(t *vm.Thread) int {
			in := selfInvocation(t)
			namespace := t.CheckString(2)
			key := t.CheckString(3)
			converter := metadataConverter{thread: t}
			v := converter.convert(t.Arg(4), 0)
			in.setEntry(t, requestStateKey{namespace: namespace, key: key},
				converter.resultBytes, func(x *filter.Exchange) {
					x.Metadata.Set(namespace, key, v)
				})
			return 0
		},
		"__pairs": func(t *vm.Thread) int {
			return pushStructIterator(t, metadataToStruct(&selfInvocation(t).exchange.Metadata))
		},
	}
}

// metadataToStruct returns a struct that has one field for each namespace of m.
func metadataToStruct(m *filter.DynamicMetadata) *structpb.Struct {
	all := &structpb.Struct{Fields: map[string]*structpb.Value{}}
	m.Namespaces(func(name string, s *structpb.Struct) bool {
		all.Fields[name] = structpb.NewStructValue(s)
		return true
	})
	return all
}

func streamInfoMethods() vm.NativeFuncsByName {
	text := func(of func(x *filter.Exchange) string) vm.NativeFunc {
		return func(t *vm.Thread) int {
			return t.Return(t.String(of(selfInvocation(t).exchange)))
		}
	}
	return vm.NativeFuncsByName{
		"protocol":           text(func(x *filter.Exchange) string { return string(x.Record.Protocol) }),
		"virtualClusterName": text(func(*filter.Exchange) string { return "" }),
		"routeName": text(func(x *filter.Exchange) string {
			x.Route()
			return x.Record.RouteName
		}),
		"downstreamDirectRemoteAddress": text(func(x *filter.Exchange) string {
			return cmp.Or(x.Record.DownstreamDirectRemote, x.Conn.RemoteAddr).String()
		}),
		"downstreamLocalAddress":  text(func(x *filter.Exchange) string { return x.Record.DownstreamLocal.String() }),
		"downstreamRemoteAddress": text(func(x *filter.Exchange) string { return x.Record.DownstreamRemote.String() }),

		"downstreamDirectLocalAddress":  text(func(x *filter.Exchange) string { return x.Conn.LocalAddr.String() }),
		"requestedServerName":           text(func(x *filter.Exchange) string { return x.Record.RequestedServerName }),
		"dynamicMetadata":               objectMethod(dynamicMetadataClass),
		"downstreamSslConnection":       objectMethod(sslClass),
		"filterState":                   objectMethod(filterStateClass),
		"dynamicTypedMetadata":          noopMethod,
		"drainConnectionUponCompletion": noopMethod,
	}
}

func filterStateMethods() vm.NativeFuncsByName {
	return vm.NativeFuncsByName{
		"get": func(t *vm.Thread) int {
			in := selfInvocation(t)
			v, ok := in.exchange.FilterState(t.CheckString(2))
			return returnOptionalString(t, v, ok)
		},
		"set": func(t *vm.Thread) int {
			c := selfInvocation(t)
			key := t.CheckString(2)
			factory := t.CheckString(3)
			value := t.CheckString(4)
			if factory != "envoy.string" && factory != "istio.hashable_string" {
				t.Errorf("'%.100s' does not have an object factory", factory)
			}
			c.setEntry(t, requestStateKey{isFilterStateKey: true, key: key}, len(value),
				func(x *filter.Exchange) {
					x.State.Set(key, value, filter.NotShared)
				})
			return 0
		},
	}
}

func connectionMethods() vm.NativeFuncsByName {
	return vm.NativeFuncsByName{
		"ssl": objectMethod(sslClass), "streamInfo": objectMethod(streamInfoClass),
	}
}

func connectionInfoMethods() vm.NativeFuncsByName {
	return vm.NativeFuncsByName{
		"dynamicMetadata": func(t *vm.Thread) int {
			in := selfInvocation(t)
			return in.pushObject(t, metadataClass, metadataToStruct(&in.exchange.Conn.Metadata))
		},
		"dynamicTypedMetadata": noopMethod,
	}
}

// sslMethods returns the Lua methods that describe the TLS session of the HBONE
// tunnel. A mesh certificate has a SPIFFE identity, but no subject and no DNS
// names.
func sslMethods() vm.NativeFuncsByName {
	list := func(of func(x *filter.Exchange) string) vm.NativeFunc {
		return func(t *vm.Thread) int {
			names := t.NewTable(1, 0)
			if name := of(selfInvocation(t).exchange); name != "" {
				t.Append(names, t.String(name))
			}
			return t.Return(names.Value())
		}
	}
	text := func(s string) vm.NativeFunc { return func(t *vm.Thread) int { return t.Return(t.String(s)) } }
	empty, emptyList := text(""), list(func(*filter.Exchange) string { return "" })
	zero := func(t *vm.Thread) int { return t.Return(vm.Int(0)) }
	authenticated := func(t *vm.Thread) int {
		return t.Return(vm.Bool(selfInvocation(t).exchange.Record.PeerPrincipal != ""))
	}
	return vm.NativeFuncsByName{
		"uriSanPeerCertificate":        list(func(x *filter.Exchange) string { return x.Record.PeerPrincipal }),
		"uriSanLocalCertificate":       list(func(x *filter.Exchange) string { return x.Record.LocalPrincipal }),
		"parsedSubjectPeerCertificate": func(t *vm.Thread) int { return t.Return(vm.Value{}) },

		"peerCertificatePresented":                 authenticated,
		"peerCertificateValidated":                 authenticated,
		"tlsVersion":                               text("TLSv1.3"),
		"ciphersuiteId":                            text("0xffff"),
		"ciphersuiteString":                        empty,
		"sessionId":                                empty,
		"validFromPeerCertificate":                 zero,
		"expirationPeerCertificate":                zero,
		"dnsSansPeerCertificate":                   emptyList,
		"dnsSansLocalCertificate":                  emptyList,
		"oidsPeerCertificate":                      emptyList,
		"oidsLocalCertificate":                     emptyList,
		"subjectPeerCertificate":                   empty,
		"subjectLocalCertificate":                  empty,
		"issuerPeerCertificate":                    empty,
		"serialNumberPeerCertificate":              empty,
		"serialNumberPeerCertificateIssuer":        empty,
		"sha256PeerCertificateDigest":              empty,
		"sha256PeerCertificateIssuerDigest":        empty,
		"urlEncodedPemEncodedPeerCertificate":      empty,
		"urlEncodedPemEncodedPeerCertificateChain": empty,
	}
}
