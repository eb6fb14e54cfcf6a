module detcdtest

go 1.25
