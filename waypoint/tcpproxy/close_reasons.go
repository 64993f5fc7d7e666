package tcpproxy

import (
	"cmp"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
)

// These are the reasons for which the proxy ends a session, other than a denial
// by a filter. Each holds the details and flag for access logs, and the cause
// if it is a failure.
var (
	reasonNoFilterChain = filter.Denial{
		Details: "filter_chain_not_found", Flag: telemetry.FlagNoRouteFound, Cause: failures.NoService,
	}
	reasonUnsupportedConfig = filter.Denial{
		Details: "config_refused", Flag: telemetry.FlagNoFilterConfigFound, Cause: failures.RefusedConfig,
	}
	reasonProtocolChanged = filter.Denial{
		Details: "filter_chain_changed_protocol", Flag: telemetry.FlagNoRouteFound, Cause: failures.NoService,
	}
	// A policy on the server name cannot be evaluated, although the server may
	// be able to parse the ClientHello.
	reasonUnreadableHello = filter.Denial{
		Details: "tls_hello_unreadable", Cause: failures.BadRequest,
		Reason: "a policy matches on the SNI, but the TLS ClientHello cannot be parsed",
	}
	reasonPolicyChanged    = filter.Denial{Details: "policy_changed"}
	reasonDrainTimeExpired = filter.Denial{Details: "configuration_changed", Cause: failures.DurationLimit}
	reasonOverloaded       = filter.Denial{
		Details: "overload", Flag: telemetry.FlagOverloadManagerTerminated, Cause: failures.Overload,
	}

	reasonNoCluster         = filter.Denial{Flag: telemetry.FlagNoClusterFound, Cause: failures.NoDestination}
	reasonNoHealthyUpstream = filter.Denial{Flag: telemetry.FlagNoHealthyUpstream, Cause: failures.NoEndpoints}
	reasonDNSFailure        = filter.Denial{Flag: telemetry.FlagDNSResolutionFailed, Cause: failures.NameNotFound}
	reasonPoolOverflow      = filter.Denial{Flag: telemetry.FlagUpstreamOverflow, Cause: failures.CircuitBreaker}
	reasonConnectFailure    = filter.Denial{
		Flag: telemetry.FlagUpstreamConnectionFailure, Cause: failures.EndpointUnreachable,
	}

	reasonMaxDuration = filter.Denial{
		Details: "max_connection_duration", Flag: telemetry.FlagDurationTimeout, Cause: failures.DurationLimit,
	}
	reasonIdleTimeout        = filter.Denial{Details: "tcp_session_idle_timeout", Cause: failures.IdleTimeout}
	reasonUpstreamTLSChanged = filter.Denial{Details: "upstream_tls_changed"}
)

// diagnoseFailure determines why the session failed, and adds the result to the
// session's telemetry record and to the failure log. tcp is nil if the filter
// chain is not a TCP chain.
func (s *Session) diagnoseFailure(tcp *compiled.TCPProxy, d *filter.Denial) {
	r := &s.rec
	c := diagnosis.FailureCase{
		Cause: d.Cause, Record: r, Detail: d.Reason, Err: s.connectErr, Host: s.failedHost, TunnelDst: s.connInfo.Local,
	}
	if r.UpstreamCluster != "" {
		c.Cluster = s.env.Clusters.Get(r.UpstreamCluster)
	}
	if tcp != nil {
		switch d.Cause {
		case failures.CircuitBreaker:
			c.LimitSettingName = diagnosis.MaxConnectionsSetting
		case failures.IdleTimeout:
			c.Timeout, c.LimitSettingName = tcp.IdleTimeout, "connectionPool.tcp.idleTimeout"
		case failures.DurationLimit:
			c.Timeout, c.LimitSettingName = tcp.MaxDuration, "connectionPool.tcp.maxConnectionDuration"
		}
	}
	if d == &reasonDrainTimeExpired {
		c.Timeout, c.LimitSettingName = cmp.Or(s.env.DrainTime, recheck.DefaultDrainTime), recheck.DrainSettingName
	}
	s.env.FailureLog.Diagnose(&c)
}
