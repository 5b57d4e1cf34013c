package forestall

// InsecureDefault returns the alert for something that still depends on a less safe default of an earlier release.
// The summary must name it and the remedy.
func InsecureDefault(subject, summary string) Alert {
	return Alert{Name: "InsecureDefault", Severity: "warning", Subject: subject, Summary: summary}
}
