module detcdtest

go 1.27.0
