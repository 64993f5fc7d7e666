package bootstrap

// A StartupError is the reason why [Load] would fail with valid settings of
// Istio's agent.
type StartupError struct{ error }

func (e StartupError) Error() string { return "the proxy would not start: " + e.error.Error() }

// CheckProxyConfig returns the settings of a ProxyConfig, given as JSON or YAML,
// that [Load] would report as unsupported. As in a pod that istiod deploys, the
// proxyMetadata become environment variables. env holds further ones, in the
// format of os.Environ. If Load would fail, the error is a [StartupError].
func CheckProxyConfig(text []byte, env ...string) ([]SettingReport, error) {
	var reports settingReportList
	b := &Bootstrap{ProxyConfig: defaultProxyConfig()}
	if err := mergeProxyConfig(b.ProxyConfig, "PROXY_CONFIG", text, &reports); err != nil {
		return nil, err
	}
	var metadata []string
	for name, value := range b.ProxyConfig.GetProxyMetadata() {
		metadata = append(metadata, name+"="+value)
	}
	if err := b.readSettings(newEnvReader(append(metadata, env...), &reports)); err != nil {
		return reports, StartupError{err}
	}
	return reports, nil
}
