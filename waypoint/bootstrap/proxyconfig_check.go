package bootstrap

// CheckProxyConfig returns the settings of a ProxyConfig, given as JSON or YAML,
// that [Load] would report as unsupported.
func CheckProxyConfig(text []byte) ([]SettingReport, error) {
	var reports settingReportList
	config := defaultProxyConfig()
	if err := mergeProxyConfig(config, "PROXY_CONFIG", text, &reports); err != nil {
		return nil, err
	}
	reportUnsupportedProxyConfig(config, &reports)
	return reports, nil
}
