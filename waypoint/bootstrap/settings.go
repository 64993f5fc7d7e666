package bootstrap

import (
	"encoding/json"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	meshv1 "istio.io/api/mesh/v1alpha1"
)

// projectedToken is where the kubelet keeps the pod's token for the audience istio-ca, relative to the root.
const projectedTokenPath = "var/run/secrets/tokens/istio-token"

// mountedRoot is the root certificate that people mount for a CA of their own.
const mountedRootCertPath = "etc/certs/root-cert.pem"

// buildIdentity fills Discovery and Identity, which share token, cluster ID and server name.
func (b *Bootstrap) buildIdentity(env envReader) error {
	pc := b.ProxyConfig
	// An absolute path, so that a relative root cannot be applied twice.
	token, err := filepath.Abs(filepath.Join(b.RootDir, projectedTokenPath))
	if err != nil {
		return err
	}
	policy := env.getString("JWT_POLICY", "third-party-jwt")
	if policy == "first-party-jwt" {
		env.reports.add(false, "env JWT_POLICY", policy,
			"is deprecated and is treated as third-party-jwt, as in Istio 1.24 and later")
	}
	// With another policy, none for one, Istio's agent sends the token when there is one, and goes without when there is not.
	optional := policy != "third-party-jwt" && policy != "first-party-jwt"
	if ca := env.getString("CA_PROVIDER", "Citadel"); ca != "Citadel" {
		return fmt.Errorf("CA_PROVIDER %q is not supported: only Citadel (istiod's CA protocol) is; unset it or "+
			"mount certificates with FILE_MOUNTED_CERTS", ca)
	}
	clusterID := env.vars["ISTIO_META_CLUSTER_ID"]
	b.Discovery = DiscoveryConfig{
		Address:              pc.GetDiscoveryAddress(),
		ServerName:           expectedServerName(pc.GetDiscoveryAddress(), env.vars["ISTIOD_SAN"]),
		Plaintext:            pc.GetControlPlaneAuthPolicy() == meshv1.AuthenticationPolicy_NONE,
		SendTokenInPlaintext: env.getBool("XDS_AUTH_PLAINTEXT", false),
		RootCA:               env.vars["XDS_ROOT_CA"], TokenFile: token, TokenOptional: optional, ClusterID: clusterID,
		Headers:           env.withPrefix("XDS_HEADER_"),
		KeepaliveInterval: env.getDuration("GRPC_KEEPALIVE_INTERVAL", 30*time.Second),
		KeepaliveTimeout:  env.getDuration("GRPC_KEEPALIVE_TIMEOUT", 10*time.Second),
	}
	if b.Discovery.Plaintext {
		env.reports.add(true, "ProxyConfig.controlPlaneAuthPolicy", "NONE",
			"the connection to istiod, which supplies all policies, is neither encrypted nor authenticated")
	}
	switch b.CompliancePolicy = env.vars["COMPLIANCE_POLICY"]; b.CompliancePolicy {
	case "", "fips-140-2", "fips-140-3", "pqc":
	default:
		return fmt.Errorf("invalid COMPLIANCE_POLICY %q: must be fips-140-2, fips-140-3 or pqc", b.CompliancePolicy)
	}
	// ISTIOD_SAN is istiod's name. A CA of its own, such as cert-manager's istio-csr, has its own.
	caAddress, caName := env.vars["CA_ADDR"], ""
	if caAddress == "" {
		caAddress, caName = pc.GetDiscoveryAddress(), env.vars["ISTIOD_SAN"]
	}
	caRoot := env.vars["CA_ROOT_CA"]
	if caRoot == "" && env.vars["PILOT_CERT_PROVIDER"] == "custom" {
		caRoot = mountedRootCertPath
	}
	key := identity.KeyKind{RSABits: env.getInt("WORKLOAD_RSA_KEY_SIZE", 2048)}
	switch alg := env.vars["ECC_SIGNATURE_ALGORITHM"]; alg {
	case "":
	case "ECDSA":
		key.ECDSA = true
		switch curve := env.getString("ECC_CURVE", "P256"); curve {
		case "P256":
		case "P384":
			key.P384 = true
		default:
			env.reports.add(true, "env ECC_CURVE", curve, "must be P256 or P384; using P256")
		}
	default:
		env.reports.add(true, "env ECC_SIGNATURE_ALGORITHM", alg, "must be ECDSA if set; using an RSA key")
	}
	b.Identity = identity.SourceConfig{
		Root: b.RootDir, FileMounted: env.getBool("FILE_MOUNTED_CERTS", false),
		SDSSocket:  env.vars["WORKLOAD_IDENTITY_SOCKET_FILE"],
		SDSTimeout: env.getDuration("WORKLOAD_IDENTITY_SOCKET_TIMEOUT", 0), OutputDir: env.vars["OUTPUT_CERTS"],
		CSR: identity.CSRConfig{
			Address: caAddress, ServerName: expectedServerName(caAddress, caName), RootCA: caRoot,
			TokenFile: token, TokenOptional: optional, ClusterID: clusterID, Headers: env.withPrefix("CA_HEADER_"),
			CertSigner:  env.vars["ISTIO_META_CERT_SIGNER"],
			TrustDomain: env.getString("TRUST_DOMAIN", "cluster.local"), Namespace: env.vars["POD_NAMESPACE"],
			ServiceAccount: env.getString("SERVICE_ACCOUNT", env.vars["ISTIO_META_SERVICE_ACCOUNT"]),
			Key:            key, TTL: env.getDuration("SECRET_TTL", 24*time.Hour),
			GraceRatio:  env.getFloat("SECRET_GRACE_PERIOD_RATIO", 0.5),
			GraceJitter: env.getFloat("SECRET_GRACE_PERIOD_RATIO_JITTER", 0.01),
		},
	}
	return nil
}

// serverName is the name that istiod's certificate must carry: override, else the host of address.
func expectedServerName(address, override string) string {
	if override != "" {
		return override
	}
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return address // refused with a better message where the address is used
	}
	if host == "localhost" {
		return defaultIstiodHost
	}
	return host
}

// Stats says which of Envoy's statistics are kept and how they are shaped.
type StatsConfig struct {
	Asked            StatsInclusion       // what somebody wants beside those that Istio always keeps
	Buckets          map[string][]float64 // histogram name prefix → bucket bounds
	EvictionInterval time.Duration        // 0: never
	LocalhostOnly    bool                 // METRICS_LOCALHOST_ACCESS_ONLY: 15090 on loopback
}

// Inclusion is patterns of the names of statistics.
type StatsInclusion struct {
	Prefixes, Suffixes []string
	Regexps            []string // of the whole name
}

// newStats reads ProxyConfig.proxyStatsMatcher, or the annotations in its place. "{pod_ip}" in a pattern stands for each address of the pod.
// extraStatTags needs no reading: labels that Telemetry resources add show whether or not they are listed, as from Istio's proxy.
func (b *Bootstrap) readStatsConfig(rep *settingReports) StatsConfig {
	const prefix = "sidecar.istio.io/"
	pick := func(annotation string, list []string) (patterns []string) {
		if v := b.Annotations[prefix+annotation]; v != "" {
			list = strings.Split(v, ",") // instead of, not besides, ProxyConfig
		}
		for _, pattern := range list {
			if !strings.Contains(pattern, "{pod_ip}") {
				patterns = append(patterns, pattern)
				continue
			}
			for _, ip := range b.IPs {
				patterns = append(patterns, strings.ReplaceAll(pattern, "{pod_ip}", ip.String()))
			}
		}
		return patterns
	}
	reportInvalid := func(annotation, reason string) {
		rep.add(true, "annotation "+prefix+annotation, b.Annotations[prefix+annotation], reason)
	}
	interval := func(annotation string) time.Duration {
		text := b.Annotations[prefix+annotation]
		d, err := time.ParseDuration(text)
		if text != "" && (err != nil || d <= 0) {
			reportInvalid(annotation, "must be a positive duration; using the default")
		}
		return max(d, 0)
	}
	m := b.ProxyConfig.GetProxyStatsMatcher()
	s := StatsConfig{
		Asked: StatsInclusion{
			Prefixes: pick("statsInclusionPrefixes", m.GetInclusionPrefixes()),
			Suffixes: pick("statsInclusionSuffixes", m.GetInclusionSuffixes()),
			Regexps:  pick("statsInclusionRegexps", m.GetInclusionRegexps()),
		},
		EvictionInterval: interval("statsEvictionInterval"),
		LocalhostOnly:    b.ProxyConfig.GetProxyMetadata()["METRICS_LOCALHOST_ACCESS_ONLY"] == "true",
	}
	if flush := interval("statsFlushInterval"); flush != 0 {
		rep.add(false, "annotation "+prefix+"statsFlushInterval", flush.String(),
			"ignored; every scrape returns current values")
	}
	if v := b.Annotations[prefix+"statsHistogramBuckets"]; v != "" && json.Unmarshal([]byte(v), &s.Buckets) != nil {
		reportInvalid("statsHistogramBuckets",
			"must be a JSON object that maps metric prefixes to bucket bounds; using the default buckets")
	}
	if b.Annotations[prefix+"statsHistogramBins"] != "" {
		reportInvalid("statsHistogramBins", "not supported; set the buckets with statsHistogramBuckets")
	}
	return s
}
