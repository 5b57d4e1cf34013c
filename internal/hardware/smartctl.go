package hardware

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"time"
)

// smart is the part of smartctl's JSON output that is used.
type smart struct {
	Smartctl struct {
		Messages []struct{ String string }
	}
	Devices     []struct{ Name, Type string }
	Model       string                 `json:"model_name"`
	Serial      string                 `json:"serial_number"`
	Rotation    int                    `json:"rotation_rate"`
	Status      struct{ Passed *bool } `json:"smart_status"`
	Temperature struct{ Current float64 }
	PowerOn     struct{ Hours float64 } `json:"power_on_time"`
	ATA         struct {
		Table []struct {
			ID  int
			Raw struct{ Value uint64 }
		}
	} `json:"ata_smart_attributes"`
	NVMe *struct {
		Warning     int     `json:"critical_warning"`
		Used        int     `json:"percentage_used"`
		MediaErrors float64 `json:"media_errors"`
	} `json:"nvme_smart_health_information_log"`
}

// smartctl runs the program. Its exit status is a bit mask that is also non-zero for a
// failing disk, so only the output decides whether the run succeeded.
func smartctl(ctx context.Context, program string, args ...string) (s smart, err error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, append([]string{"--json"}, args...)...)
	cmd.WaitDelay = time.Second
	out, failed := cmd.Output()
	if err := json.Unmarshal(bytes.TrimPrefix(out, []byte("\ufeff")), &s); err != nil {
		return smart{}, fmt.Errorf("smartctl returned no usable JSON (version 7 or later is required): %w", cmp.Or(failed, err))
	}
	return s, nil
}

// problem explains why s has no health data. It is empty if there is some.
func (s smart) problem() string {
	switch messages := s.Smartctl.Messages; {
	case s.Status.Passed != nil || s.NVMe != nil || len(s.ATA.Table) > 0:
		return ""
	case len(messages) > 0:
		return messages[0].String
	}
	return "the device reports no SMART data"
}

// The disk model's inputs, named as in its training data.
const (
	readErrors  = "smart_1_raw"
	reallocated = "smart_5_raw"
	hours       = "smart_9_raw"
	celsius     = "smart_194_raw"
	pending     = "smart_197_raw"
)

// inputs returns the values for the disk model. The model was trained on hard disks,
// so it gets only the error counts of a solid-state disk.
func (s smart) inputs() map[string]float64 {
	in := map[string]float64{readErrors: 0, reallocated: 0, pending: 0}
	for _, a := range s.ATA.Table {
		switch a.ID {
		case 1:
			if s.Rotation > 0 {
				in[readErrors] = float64(a.Raw.Value)
			}
		case 5:
			in[reallocated] = float64(a.Raw.Value & 0xffff) // the upper words are vendor-specific
		case 197:
			in[pending] = float64(a.Raw.Value & 0xffff)
		}
	}
	if s.NVMe != nil {
		in[pending] = s.NVMe.MediaErrors
	}
	if s.Rotation > 0 && s.PowerOn.Hours > 0 && s.Temperature.Current > 0 {
		in[hours], in[celsius] = s.PowerOn.Hours, s.Temperature.Current
	}
	return in
}

// selfAssessment returns what the disk's firmware concludes.
func (s smart) selfAssessment() (p float64, reason string) {
	const spareLow, temperature, unreliable, readOnly = 1, 2, 4, 8 // bits of NVMe's critical warning
	switch n := s.NVMe; {
	case n == nil && s.Status.Passed != nil && !*s.Status.Passed:
		return imminent, "its SMART health check fails"
	case n == nil:
	case n.Warning&readOnly != 0:
		return imminent, "it has become read-only"
	case n.Warning&spareLow != 0:
		return imminent, "its spare capacity is below the threshold"
	case n.Used >= 100: // many disks then also report degraded reliability, and work for years
		return serious, fmt.Sprintf("%d %% of its rated endurance is used", n.Used)
	case n.Warning&unreliable != 0:
		return imminent, "it reports degraded reliability"
	case n.Warning == temperature:
		return serious, "its temperature is out of range"
	case n.Warning != 0:
		return serious, fmt.Sprintf("it reports critical warning %#x", n.Warning)
	}
	return 0, ""
}
