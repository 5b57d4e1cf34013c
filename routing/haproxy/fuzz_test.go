package haproxy

import "testing"

func FuzzRuntimeAPIResponses(f *testing.F) {
	f.Add("1\n# be_id be_name srv_id srv_name srv_addr srv_op_state srv_admin_state srv_uweight srv_port\n3 pg 1 slot1 127.0.0.1 2 0 100 5432\n3 pg 2 slot2 - 0 1 0 0\n")
	f.Add("1\n#\n\n")
	f.Add("2\n# be_id\n")
	f.Add("# pxname,svname,scur,stot,econ,wretr,bin,bout,\npg,slot1,1,4,9,9,18446744073709551615,1,\n")
	f.Add("# a,\"\n")
	f.Fuzz(func(t *testing.T, answer string) {
		if id, slots, err := readState(answer, "slot"); err == nil && len(slots) == 0 {
			t.Errorf("%q is a backend %q without a server", answer, id)
		}
		counted, err := readCounts(answer)
		if (err == nil) != (counted != nil) {
			t.Errorf("%q: %v, %v", answer, counted, err)
		}
	})
}
