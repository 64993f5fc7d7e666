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

// These are the reasons for which the proxy ends a TCP session, other than a
// denial by a filter. Each holds the termination details and the response flag
// for access logs. A reason that counts as a failure also holds a cause for the
// failure log.
var (
	reasonNoFilterChain = filter.Denial{
		TerminationDetails: "filter_chain_not_found",
		ResponseFlag:       telemetry.FlagNoRouteFound,
		Cause:              failures.NoService,
	}
	reasonUnsupportedConfig = filter.Denial{
		TerminationDetails: "config_refused",
		ResponseFlag:       telemetry.FlagNoFilterConfigFound,
		Cause:              failures.RefusedConfig,
	}
	reasonProtocolChanged = filter.Denial{
		TerminationDetails: "filter_chain_changed_protocol",
		ResponseFlag:       telemetry.FlagNoRouteFound,
		Cause:              failures.NoService,
	}
	// A policy on the server name cannot be evaluated, although the server may
	// be able to parse the ClientHello.
	reasonUnreadableHello = filter.Denial{
		TerminationDetails: "tls_hello_unreadable",
		Cause:              failures.BadRequest,
		Reason:             "a policy matches on the SNI, but the TLS ClientHello cannot be parsed",
	}
	reasonPolicyChanged    = filter.Denial{TerminationDetails: "policy_changed"}
	reasonDrainTimeExpired = filter.Denial{TerminationDetails: "configuration_changed", Cause: failures.DurationLimit}
	reasonOverloaded       = filter.Denial{
		TerminationDetails: "overload",
		ResponseFlag:       telemetry.FlagOverloadManagerTerminated,
		Cause:              failures.Overload,
	}

	reasonNoCluster         = filter.Denial{ResponseFlag: telemetry.FlagNoClusterFound, Cause: failures.NoDestination}
	reasonNoHealthyUpstream = filter.Denial{ResponseFlag: telemetry.FlagNoHealthyUpstream, Cause: failures.NoEndpoints}
	reasonDNSFailure        = filter.Denial{
		ResponseFlag: telemetry.FlagDNSResolutionFailed,
		Cause:        failures.NameNotFound,
	}
	reasonPoolOverflow = filter.Denial{
		ResponseFlag: telemetry.FlagUpstreamOverflow,
		Cause:        failures.CircuitBreaker,
	}
	reasonConnectFailure = filter.Denial{
		ResponseFlag: telemetry.FlagUpstreamConnectionFailure,
		Cause:        failures.EndpointUnreachable,
	}

	reasonMaxDuration = filter.Denial{
		TerminationDetails: "max_connection_duration",
		ResponseFlag:       telemetry.FlagDurationTimeout,
		Cause:              failures.DurationLimit,
	}
	reasonIdleTimeout = filter.Denial{
		TerminationDetails: "tcp_session_idle_timeout",
		Cause:              failures.IdleTimeout,
	}
	reasonUpstreamTLSChanged = filter.Denial{TerminationDetails: "upstream_tls_changed"}
)

// diagnoseFailure determines why the session failed, and adds the result to the
// session's telemetry record and to the failure log. tcp is nil if the filter
// chain is not a TCP chain.
func (s *Session) diagnoseFailure(tcp *compiled.TCPProxy, d *filter.Denial) {
	r := &s.telemetryRecord
	failure := diagnosis.Facts{
		Cause:     d.Cause,
		Record:    r,
		Detail:    d.Reason,
		Err:       s.connectErr,
		Host:      s.failedHost,
		TunnelDst: s.connInfo.LocalAddr,
	}
	if r.UpstreamCluster != "" {
		failure.Cluster = s.env.Clusters.Get(r.UpstreamCluster)
	}
	if tcp != nil {
		switch d.Cause {
		case failures.CircuitBreaker:
			failure.LimitSettingName = diagnosis.MaxConnectionsSetting
		case failures.IdleTimeout:
			failure.ExpiredTimeout = tcp.IdleTimeout
			failure.LimitSettingName = "connectionPool.tcp.idleTimeout"
		case failures.DurationLimit:
			failure.ExpiredTimeout = tcp.MaxDuration
			failure.LimitSettingName = "connectionPool.tcp.maxConnectionDuration"
		}
	}
	if d == &reasonDrainTimeExpired {
		failure.ExpiredTimeout = cmp.Or(s.env.DrainTime, recheck.DefaultDrainTime)
		failure.LimitSettingName = recheck.DrainSettingName
	}
	s.env.FailureLog.Diagnose(&failure)
}
