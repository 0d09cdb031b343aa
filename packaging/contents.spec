%install
# ./package puts the tags before this part of the spec, and the scripts after it.
mkdir -p "%{buildroot}"
cp -a "%{staged}" "%{buildroot}/"

%files
%defattr(-,root,root,-)
/usr/bin/*
%doc /usr/share/doc/skiff
%doc /usr/share/man/man1/*
/usr/share/skiff
/usr/share/bash-completion/completions/skiff
/usr/share/fish/vendor_completions.d/skiff.fish
/usr/share/zsh/site-functions/_skiff
